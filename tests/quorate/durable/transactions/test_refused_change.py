"""A change after a last block is never saved."""

from contextlib import suppress
from dataclasses import dataclass

import quorate


@dataclass
class Count:
    value: int = 0


class Till(quorate.Durable[Count]):
    async def charge(self) -> None:
        async with quorate.transaction(last=True):
            self.state.value += 1
        self.state.value += 10
        with suppress(RuntimeError):
            await quorate.commit()

    def value(self) -> int:
        return self.state.value


def test_a_method_that_catches_the_refusal_does_not_save_the_change() -> None:
    with quorate.Sandbox(Till) as box:
        till = box.entity(Till, "a")
        till.call(Till.charge)
        assert till.call(Till.value) == 1
        box.restart()
        assert till.call(Till.value) == 1
