"""Sessions with a grace, on a real etcd."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from aetcd import rpc

from quorate.consensus import NoQuorum, Put, Timing
from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.etcd.connection import Connection
from quorate.consensus.engines.etcd.copying import raise_fences
from quorate.consensus.engines.etcd.store import EtcdStore
from quorate.consensus.store import BUSY_TTL_S
from quorate.core import RealClock
from tests.support import run

from .cuts import CutCluster, start
from .test_doubts import OddMember

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed"),
]

LEASE_S = BUSY_TTL_S  # shorter sessions would ask for more time
PLAIN = replace(Timing.lan(), session_ttl_s=LEASE_S, keepalive_s=0.25)
GRACE = replace(PLAIN, grace_s=120.0)


@pytest.fixture(autouse=True)
def short_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.consensus.engines.etcd.store.SESSION_S", LEASE_S)


class Holding:
    """A node with a grace that has the key `owned`, and what it was told of its session."""

    def __init__(self, cluster: CutCluster) -> None:
        self.cluster, self.store = cluster, cluster.stores[0]
        self.session = self.store.session.id
        self.told: list[str] = []
        own = self.store._keeper.session
        own.subscribe(lambda session, _: self.told.append("lost") if session == self.session else None)
        own.subscribe_pauses(self._paused)

    def _paused(self, session: int, paused: bool) -> None:
        if session == self.session:
            self.told.append("waits" if paused else "resumed")

    async def waits(self) -> None:
        await self.cluster.until(lambda: self.told[-1:] == ["waits"])

    async def outcome(self) -> str:
        await self.cluster.until(lambda: self.told[-1] != "waits")
        return self.told[-1]


@asynccontextmanager
async def holding(*others: Timing) -> AsyncIterator[Holding]:
    async with start(1 + len(others), GRACE, *others) as cluster:
        await cluster.ready()
        holder = Holding(cluster)
        await holder.store.txn([], [Put(b"owned", b"", holder.session)])
        yield holder


async def restart_from(cluster: CutCluster, source: Path, target: Path) -> None:
    await cluster.members.kill(0)
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target)
    await cluster.members.start(0)


async def write_as_other(cluster: CutCluster, key: bytes, past: int = 0, *, compacts: bool = False) -> None:
    """Another program writes a key until etcd's revision is higher than `past`."""
    clock = RealClock()
    other = Connection(EtcdAddress.parse(cluster.members.address), clock, 1.0)
    while other.revision <= past:
        await other.write(lambda to: rpc.KVStub(to).Put, rpc.PutRequest(key=key), clock.monotonic() + 30)
    if compacts:
        request = rpc.CompactionRequest(revision=other.revision)
        await other.write(lambda to: rpc.KVStub(to).Compact, request, clock.monotonic() + 30)
    await other.close()


@pytest.mark.parametrize("outage", ["frozen", "restarted"])
def test_a_session_resumes_with_its_keys_although_a_node_without_a_grace_is_back_first(outage: str) -> None:
    async def main() -> None:
        async with holding(PLAIN) as holder:
            cluster, store = holder.cluster, holder.store
            other, before = cluster.stores[1], await store.get(b"owned")
            if outage == "frozen":
                cluster.members.pause(0)
            else:
                await cluster.members.kill(0)
            await holder.waits()
            await cluster.cut(store)
            write = asyncio.create_task(store.txn([], [Put(b"later", b"", holder.session)], timeout_s=60))
            await cluster.pass_time(2 * LEASE_S)
            assert (store.session.id, other.session.id, write.done()) == (holder.session, 0, False)
            if outage == "frozen":
                cluster.members.resume(0)
            else:
                await cluster.members.start(0)
            await cluster.until(other.session.valid)
            await cluster.pass_time(LEASE_S)
            await cluster.heal(store)
            assert await holder.outcome() == "resumed"
            assert (await write).succeeded
            assert await other.get(b"owned") == before

    run(main())


def test_a_holder_that_alone_is_cut_off_expires_like_one_without_a_grace_and_does_not_resume() -> None:
    async def main() -> None:
        async with holding(PLAIN, GRACE) as holder:
            cluster, store = holder.cluster, holder.store
            _, plain, other = cluster.stores
            await plain.txn([], [Put(b"plain", b"", plain.session.id)])
            await cluster.until(lambda: other.peek(b"plain").value)
            was_valid: list[bool] = []
            other.watch(b"owned", lambda _: was_valid.append(store.session.valid()))
            await cluster.cut(store)
            await cluster.pass_time(LEASE_S / 2)
            await cluster.cut(plain)
            await cluster.until(lambda: other.peek(b"plain").value is None)
            assert was_valid == [False] and holder.told[-1] == "waits"
            await cluster.heal(store)
            assert await holder.outcome() == "lost"
            await cluster.until(store.session.valid)
            assert store.session.id > holder.session

    run(main())


@pytest.mark.parametrize("seal", ["moved", None])
def test_a_session_does_not_resume_after_a_seal_or_raised_fences(seal: str | None) -> None:
    async def main() -> None:
        async with holding() as holder:
            cluster = holder.cluster
            await cluster.cut(holder.store)
            await holder.waits()
            address = EtcdAddress.parse(cluster.members.address)
            await raise_fences(address, RealClock(), lambda revision: revision + 1000, seal)
            await cluster.heal(holder.store)
            assert await holder.outcome() == "lost"

    run(main())


@pytest.mark.parametrize(
    ("writer", "then"), [("holder", "idle"), ("holder", "compacted"), ("other", "idle"), ("other", "written")]
)
def test_a_session_does_not_resume_on_a_backup_that_has_its_last_renewal_but_not_the_last_key_it_saw(
    tmp_path: Path, writer: str, then: str
) -> None:
    async def main() -> None:
        async with holding() as holder:
            cluster, store = holder.cluster, holder.store
            data, backup = cluster.members.folder / "m0", tmp_path / "backup"
            signed = store._sessions._signed
            await cluster.until(lambda: store._sessions._signed > signed)
            await cluster.suspend(store)
            cluster.members.pause(0)
            shutil.copytree(data, backup)
            cluster.members.resume(0)
            if writer == "holder":
                await store.txn([], [Put(b"last", b"", holder.session)])
            else:
                await write_as_other(cluster, b"test/keys/last")
                await cluster.until(lambda: store.peek(b"last").value)
            if (
                then == "idle"
            ):  # the renewal is faster than the watch, and gets the revision of the lost write
                vars(store._connection)["stream"] = lambda *_, **__: asyncio.Event().wait()
            await cluster.cut(store)
            await restart_from(cluster, backup, data)
            if then != "idle":
                await write_as_other(
                    cluster, b"x", store._connection.revision + 5, compacts=then == "compacted"
                )
            await holder.waits()
            waited = len(holder.told)
            await cluster.resume(store)
            await cluster.heal(store)
            assert await holder.outcome() == "lost" and "resumed" not in holder.told[waited:]

    run(main())


def test_a_node_does_not_lead_while_it_waits() -> None:
    async def main() -> None:
        async with holding() as holder:
            store, told = holder.store, list[str | None]()
            store.subscribe_leader(told.append)
            await holder.cluster.cut(store)
            await holder.waits()
            assert not store.leads() and told[-1:] == [None]
            await holder.cluster.heal(store)
            assert await holder.outcome() == "resumed"
            assert store.leads() and told[-1] == "n0"

    run(main())


def test_a_session_resumes_only_after_a_doubt_is_resolved() -> None:
    async def main() -> None:
        async with holding() as holder:
            store: EtcdStore = holder.store
            member = OddMember(store)
            with pytest.raises(NoQuorum):
                await store.get(b"odd", timeout_s=2 * LEASE_S)
            assert holder.told[-1] == "waits"
            member.answers.set()
            assert await holder.outcome() == "resumed"

    run(main())
