"""A node's copy of etcd, without an etcd: the test passes in what etcd would send."""

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, cast

from aetcd import rpc

from quorate.consensus.engines.etcd.address import KEYS, RECORDS
from quorate.consensus.engines.etcd.connection import Connection
from quorate.consensus.engines.etcd.mirror import DELETE, SLICE, Mirror
from quorate.consensus.store import Event, KeyRange, KeyValue
from tests.support import ManualClock, run


def test_the_keys_of_a_session_disappear_together_even_if_etcd_forgets_a_part_of_their_deletion() -> None:
    async def main() -> None:
        deleted, left = list[bytes](), set[int]()

        def changed(records: Sequence[Event], keys: Sequence[Event]) -> None:
            if any(event.now is None for event in records):
                mirror.sessions_ended([7])
            if any(event.now is None for event in keys):
                deleted.extend(event.key for event in keys)
                left.add(len(mirror.keys.range(b"")))

        async def nothing(*_: Any) -> KeyRange:
            return KeyRange([], 4)

        connection = cast(Connection, SimpleNamespace(origin=0))
        mirror = Mirror(connection, ManualClock(), b"", 1.0, changed)
        names = [b"%04d" % number for number in range(3 * SLICE)]
        full = [RECORDS + b"of the session", *(KEYS + name for name in names)]
        written = [rpc.KeyValue(key=key, create_revision=2, mod_revision=2, lease=7) for key in full]
        await mirror._receive([rpc.Event(kv=item) for item in written], complete=True)
        ended = [rpc.Event(type=DELETE, kv=rpc.KeyValue(key=key, mod_revision=3)) for key in full]
        await mirror._receive(ended[:SLICE], complete=False)
        vars(mirror)["range"] = nothing
        await mirror._list()
        assert deleted == names and left == {0} and not mirror.keys.view()

    run(main())


def test_a_key_that_leaves_a_session_just_before_that_ends_is_reported_as_changed() -> None:
    async def main() -> None:
        seen: list[Event] = []

        def changed(records: Sequence[Event], keys: Sequence[Event]) -> None:
            if records:
                mirror.sessions_ended([7])
            seen.extend(keys)

        mirror = Mirror(cast(Connection, SimpleNamespace(origin=0)), ManualClock(), b"", 1.0, changed)
        first = rpc.KeyValue(key=KEYS + b"k", create_revision=2, mod_revision=2, lease=7)
        await mirror._receive([rpc.Event(kv=first)], complete=True)
        moved = rpc.KeyValue(key=KEYS + b"k", create_revision=2, mod_revision=3, lease=8)
        ended = rpc.KeyValue(key=RECORDS + b"of the session", mod_revision=4)
        await mirror._receive([rpc.Event(kv=moved), rpc.Event(kv=ended)], complete=True)
        assert seen[1].before == seen[0].now and len(mirror.keys) == 1

    run(main())


def test_a_long_list_is_compared_with_the_copy_over_many_turns_of_the_loop() -> None:
    async def main() -> None:
        items = [KeyValue(b"%d" % number, b"", 2, 2, 1, 0) for number in range(20_000)]

        async def listed(start: bytes, *_: Any) -> KeyRange:
            return KeyRange(items if start == KEYS else [], 2)

        mirror = Mirror(cast(Connection, SimpleNamespace(origin=0)), ManualClock(), b"", 1.0, lambda *_: None)
        vars(mirror)["range"] = listed
        await mirror._list()
        again, turns = asyncio.ensure_future(mirror._list()), 0  # there are no events now
        while not again.done():
            turns += 1
            await asyncio.sleep(0)
        assert turns > 20

    run(main())
