"""One odd reply of etcd: it proves no restore, and nothing relies on etcd until the doubt is resolved."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import pytest
from aetcd import rpc

from quorate.consensus import OutcomeUnknown, Put, StoreError, absent
from quorate.consensus.engines.etcd.store import EtcdStore
from tests.support import run

from .test_etcd import stores

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed"),
]


class OddMember:
    """Spoils the reply to the next read of the key `odd`. Requests that resolve the doubt wait until it `answers`."""

    def __init__(self, store: EtcdStore, field: str = "revision") -> None:
        self._send, self._field = store._connection._sent, field
        self.asked, self.answers = asyncio.Event(), asyncio.Event()
        vars(store._connection)["_sent"] = self._sent

    async def _sent(self, call: Any, request: Any, timeout_s: float) -> Any:
        if isinstance(request, rpc.TxnRequest) and b"cluster/never" in request.SerializeToString():
            self.asked.set()
            await self.answers.wait()
        reply = await self._send(call, request, timeout_s)
        if self._field and isinstance(request, rpc.RangeRequest) and request.key.endswith(b"odd"):
            setattr(reply.header, self._field, 1)
            del reply.kvs[:]
            self._field = ""
        return reply


class OddWatch:
    """A watch whose first events are changed by `spoil`."""

    def __init__(self, stream: Any, spoil: Any) -> None:
        self.write, self.cancel = stream.write, stream.cancel
        self._stream, self._spoil = stream, spoil

    async def read(self) -> Any:
        response = await self._stream.read()
        if response.events and self._spoil:
            self._spoil.pop()(response.events)
        return response


@pytest.mark.parametrize("field", ["revision", "cluster_id"])
def test_an_odd_reply_is_dropped_and_the_request_is_repeated(tmp_path: Path, field: str) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            session = store.session.id
            await store.txn([], [Put(b"odd", b"1")])
            OddMember(store, field).answers.set()
            item = await store.get(b"odd")
            assert item is not None and item.value == b"1"
            assert (await store.txn([], [Put(b"k", b"", session)])).succeeded

    run(main())


def from_before_the_start(events: Any) -> None:
    events.insert(0, rpc.Event(kv=rpc.KeyValue(key=b"test/keys/old", create_revision=1, mod_revision=1)))


def without_the_known_write(events: Any) -> None:
    events[0].kv.value = b"another one"


@pytest.mark.parametrize("spoil", [from_before_the_start, without_the_known_write])
def test_a_node_goes_on_after_a_watch_that_begins_oddly(tmp_path: Path, spoil: Any) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            open_stream, left = store._connection.stream, [spoil]

            async def stream(call: Any, **options: Any) -> OddWatch:
                return OddWatch(await open_stream(call, **options), left)

            vars(store._connection)["stream"] = stream
            await cluster.members.kill(0)
            await cluster.members.start(0)
            await cluster.until(lambda: not left)
            assert (await store.txn([], [Put(b"k", b"")], timeout_s=20)).succeeded
            assert store.peek(b"old").value is None

    run(main())


def test_a_write_is_not_acknowledged_during_a_doubt_even_if_its_reply_came_before(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            member, reached, replied = OddMember(store), store._mirror.reached, asyncio.Event()

            async def late(revision: int, deadline: float) -> None:
                replied.set()
                await member.asked.wait()
                await reached(revision, deadline)

            vars(store._mirror)["reached"] = late
            write = asyncio.create_task(store.txn([], [Put(b"k", b"")], timeout_s=2))
            await replied.wait()
            read = asyncio.create_task(store.get(b"odd", timeout_s=20))
            with pytest.raises(OutcomeUnknown):
                await cluster.do(write, within_s=10)
            assert not read.done()
            member.answers.set()
            assert await read is None
            assert not (await store.txn([absent(b"k")], [])).succeeded

    run(main())


def test_a_doubt_is_upheld_if_a_known_write_is_missing_although_the_revision_is_high_enough(
    tmp_path: Path,
) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            OddMember(store).answers.set()
            send = store._connection._sent

            async def forgetful(call: Any, request: Any, timeout_s: float) -> Any:
                reply = await send(call, request, timeout_s)
                for response in getattr(reply, "responses", ()):
                    response.ClearField("response_range")
                return reply

            await store.txn([], [Put(b"k", b"")])
            vars(store._connection)["_sent"] = forgetful
            with pytest.raises(StoreError, match=r"lost changes.* is missing"):
                await store.get(b"odd")

    run(main())
