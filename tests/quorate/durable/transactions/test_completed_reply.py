"""The reply that a last block has saved is final."""

from dataclasses import dataclass

import quorate


@dataclass
class Count:
    value: int = 0


class Till(quorate.Durable[Count]):
    @quorate.reentrant
    @quorate.raises(LookupError)
    async def charge(self) -> str:
        self.caller().reply("charged")
        async with quorate.transaction(last=True):
            self.state.value += 1
        raise LookupError("no address for the receipt")


def test_a_later_declared_error_does_not_replace_the_reply() -> None:
    with quorate.Sandbox(Till) as box:
        till = box.entity(Till, "a")
        assert [till.once("key").call(Till.charge) for _ in range(2)] == ["charged"] * 2
