"""Stored messages outlast changes of the program, and of the library."""

import json
from dataclasses import make_dataclass
from pathlib import Path

import pytest

import quorate
from quorate.core import pack
from quorate.durable.outbox import rows
from quorate.registry.routing.outbox_calls import DONE
from tests.contract.stage import CLIENT, FIRST, KINDS, SECOND
from tests.contract.test_renames import deploy, rename

from .support import with_pair

STORED = json.loads(Path(__file__).with_name("outbox-1.json").read_text())


def redefine(one, **members):
    names = {"__module__": "shop", "__qualname__": one.cls.__qualname__}
    one.cls = type("Next", (one.cls,), names | members)


def test_the_first_format_is_read():
    (row_part, row), (mark_part, mark) = (map(bytes.fromhex, STORED[name]) for name in ("row", "mark"))
    row, mark = rows.decode_row(row), rows.decode_mark(mark)
    shown = row.described()
    assert (shown.key, shown.to, shown.method) == ("000102030405060708090a0b-7", "wallet 'bob'", "credit")
    assert (shown.attempts, shown.error_type, shown.error, shown.refused) == (2, "OSError", "no paper", False)
    assert quorate.core.Codec().decode_call(row.arguments) == ([5], {"note": "tea"})
    assert (mark.number, mark.kind, rows.describe((mark.shard, mark.entity))) == (7, DONE, "wallet 'ada'")
    assert (row_part, mark_part) == (rows.row_part(7), rows.mark_part(row.stream))


def test_a_later_format_is_refused():
    with pytest.raises(quorate.DecodeError, match="later version"):
        rows.decode_row(pack([rows.VERSION + 1]))


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
@with_pair()
async def test_renamed_classes_keep_their_messages_in_order(pair, kind):
    async def send(item):
        to = await pair.sim.start(CLIENT, pair.stage.ref(pair.b))
        await pair.call(pair.a, "send_and_retire", to, item)

    pair.seen.broken.add(1)
    await pair.call(pair.a, "send", pair.to, 1)
    await deploy(pair.stage, formerly := rename(pair.stage))
    await send(2)
    await deploy(pair.stage, formerly)
    pair.seen.broken.clear()
    assert await pair.items(pair.b, 31) == [1, 2]


@pytest.mark.long
@with_pair()
async def test_a_message_waits_for_a_receiver_that_has_its_method_and_its_renamed_type(pair):
    def ship(self, parcel):
        self._add(f"{type(parcel).__name__} {parcel.weight}")

    async def restart(node, *things):
        await pair.sim.stop(node)
        exports = quorate.Exports()
        for thing, name, formerly in things:
            exports.export(thing, name, formerly=formerly)
        one = pair.a if node == FIRST else pair.b
        pair.sim.configure(node, exports=[exports, quorate.factory(one.cls, pair.stage.world)])
        await pair.stage.start(node)

    async def why():
        await pair.operator("retry")
        await pair.sim.run_for(2)
        return (await pair.operator("unsent"))[0].error

    old, new = (make_dataclass(name, ["weight"], frozen=True) for name in ("Packet", "Parcel"))
    await restart(SECOND)
    await restart(FIRST, (old, "packet", []))
    pair.seen.code = lambda me: me.node.entity(pair.b.cls, pair.b.key).after_save(ship, old(3))
    assert await pair.call(pair.a, "attempt") is None
    assert "no public method 'ship'" in await why()
    redefine(pair.b, ship=ship)
    await restart(SECOND)
    assert "cannot read the arguments" in await why()
    await restart(SECOND, (new, "parcel", ["packet"]))
    await pair.operator("retry")
    assert await pair.items(pair.b) == ["Parcel 3"]
