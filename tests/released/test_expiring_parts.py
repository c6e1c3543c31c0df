"""The parts of a state that expire keep their formats."""

from dataclasses import dataclass

import pytest

from quorate.durable.objects.kept_replies import expire_stored
from quorate.durable.outbox.rows import Mark, decode_mark, encode
from quorate.durable.stores.hints import EXPIRING
from quorate.registry.routing.outbox_calls import BEGUN, BY_CALL
from tests.quorate.durable.stores.support import Database
from tests.quorate.durable.stores.test_durable import simulate
from tests.quorate.durable.stores.test_way_back import double, order
from tests.support import run

FORMER = bytes.fromhex(
    "9194cb41d954fc426f0a81c410da372dafc9413dc6d4f6b78f1dba5f86009292c4057072696365c4010292c4080076657273696f6ec0"
)
DIGEST = bytes.fromhex("0000000000000000fffc00000000000000000000000000000000")
EXPIRY = bytes.fromhex("01405b4000000000007ff0000000000000")
MARK = bytes.fromhex("960101fcc4012dc40170c40165")


def test_the_mark_of_a_call_keeps_its_format():
    assert encode(mark := Mark(1, BEGUN, BY_CALL, b"p", b"e")) == MARK
    assert decode_mark(MARK) == mark


def test_an_expired_reply_and_its_hint_keep_their_formats():
    async def writes(data):
        return [one async for one in expire_stored(25, 24, {b"\0oncek": data})]

    reply = bytes(len(DIGEST)) + b"reply"
    assert run(writes(reply)) == [{b"\0oncek": DIGEST}, {b"\0expiry": EXPIRY}]
    assert run(writes(DIGEST)) == [{b"\0expiry": EXPIRY}]
    assert EXPIRING.hex() == "007061676531" + "00" * 16


@pytest.mark.long
def test_the_replaced_values_keep_their_format():
    @dataclass
    class Price:
        price: int = 0

    async def main():
        async with order(database := Database(), model=Price) as (_, _, read_by):
            await read_by(1, double)
            [parts] = [parts for parts in database.parts.values() if b"price" in parts]
            assert parts[b"\0former1"][11:] == FORMER[11:]  # after the time
            parts[b"\0former1"] = FORMER
            assert await read_by(0) == [2]

    simulate(main)
