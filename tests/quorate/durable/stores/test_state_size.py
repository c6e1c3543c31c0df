"""A state that outgrows the coordination store gets a warning."""

from dataclasses import dataclass

import pytest

from quorate import Durable, Table
from quorate.jepsen_like import simulate

from .support import both, cluster, find


@dataclass
class ChatState:
    lines: Table[int, bytes]


class Chat(Durable[ChatState]):
    def say(self, first, end):
        for number in range(first, end):
            self.state.lines[number] = bytes(5000)


@pytest.mark.long
@both
@pytest.mark.parametrize("step", [10, 60])  # in a batch, and alone
def test_a_table_that_grows_beyond_the_limit_is_reported_once(entity, step, caplog):
    async def main():
        async with cluster(Chat) as sim:
            chat = await find(sim, Chat, entity=entity)
            for first in range(0, 300, step):
                assert first > 200 or "over the limit" not in caplog.text
                await chat.call(Chat.say, first, first + step)

    simulate(main)
    [warning] = [text for text in caplog.messages if "over the limit" in text]
    assert "'x'" in warning and "quorate states move" in warning
