"""Commands that read or write a whole store in etcd while its nodes are stopped."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import pytest
from aetcd import rpc

from quorate.cli import main as command
from quorate.cli.failures import DONE, USAGE
from quorate.consensus import Put, StoreError, Timing
from quorate.consensus.engines.etcd import copying
from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.etcd.connection import ORIGIN, Connection
from quorate.consensus.store import KeyValue
from quorate.core import ConfigError, RealClock
from tests.support import run

from .engine import EtcdCluster
from .members import Members
from .test_etcd import stores

pytestmark = pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")


@pytest.mark.long
def test_after_a_restore_the_command_raises_the_fences_above_all_earlier_ones(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def main() -> None:
        async with Members(tmp_path, 1) as members:
            address, data, backup = members.address, tmp_path / "m0", tmp_path / "backup"

            async def fence() -> int:
                cluster = EtcdCluster(members, 1, Timing.lan())
                (store,) = cluster.stores
                written = await store.txn([], [Put(b"k", b"")], timeout_s=30)
                await store.close()
                return written.revision

            clock = RealClock()
            await copying.write_keys(EtcdAddress.parse(address), clock, [], int(clock.wall() * 1e6))
            await members.kill(0)
            shutil.copytree(data, backup)
            await members.start(0)
            last = await fence()
            await members.kill(0)
            shutil.rmtree(data)
            backup.rename(data)
            await members.start(0)
            assert await asyncio.to_thread(command, ["store", "raise-fences", address]) == DONE
            assert address in capsys.readouterr().out
            assert await fence() > last

    run(main())


def test_the_fences_are_not_raised_while_a_node_runs(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            address = cluster.members.address
            assert await asyncio.to_thread(command, ["store", "raise-fences", address]) == USAGE
            assert "stop the nodes first: n0" in capsys.readouterr().err

    run(main())


def test_a_node_that_runs_while_the_fences_change_does_nothing_more(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            clock, address = RealClock(), EtcdAddress.parse(cluster.members.address)
            other = Connection(address, clock, 5.0)
            raised = rpc.PutRequest(key=address.prefix + ORIGIN, value=b"1000")
            await other.write(lambda channel: rpc.KVStub(channel).Put, raised, clock.monotonic() + 30)
            await cluster.until(lambda: not store.session.valid())
            with pytest.raises(StoreError, match="fences"):
                await store.txn([], [Put(b"k", b"")])

    run(main())


def test_late_requests_of_a_copy_change_nothing_after_its_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with Members(tmp_path, 1) as members:
            send, sent = Connection._sent, []

            def twice(connection: Connection, call: Any, request: Any, timeout_s: float) -> Any:
                """Each request arrives twice during the copy, and once again later."""
                sent.append((call, request))

                async def both() -> Any:
                    await send(connection, call, request, timeout_s)
                    return await send(connection, call, request, timeout_s)

                return both()

            items = [KeyValue(b"%d" % number, b"old", 1, 1, 1) for number in range(copying.BATCH_KEYS + 1)]
            with monkeypatch.context() as recording:
                recording.setattr(Connection, "_sent", twice)
                address = EtcdAddress.parse(members.address)
                assert await copying.write_keys(address, RealClock(), items, 10**15) == len(items)
            cluster = EtcdCluster(members, 1, Timing.lan())
            (store,) = cluster.stores
            await store.txn([], [Put(item.key, b"new") for item in items[:100]], timeout_s=30)
            before = await store.range(b"")
            assert len(before) == len(items) and before[0].mod_revision > 10**15
            for call, request in sent:
                await store._connection._sent(call, request, 5.0)
            assert await store.range(b"") == before
            await cluster.until((late := cluster.start("late")).session.valid)
            await late.close()
            await store.close()

    run(main())


def test_a_node_that_starts_while_its_keys_are_about_to_be_copied_is_noticed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            await store.txn([], [Put(b"k", b"")])
            await cluster.crash(store)

            async def start(*_: object) -> None:
                monkeypatch.undo()
                await cluster.until((await cluster.restart(store)).session.valid)

            monkeypatch.setattr(copying, "sleep", start)
            with pytest.raises(ConfigError, match="stop the nodes first: n0"):
                await copying.read_keys(EtcdAddress.parse(cluster.members.address), RealClock())

    run(main())


def test_a_copy_leaves_a_cluster_with_a_longer_path_alone(tmp_path: Path) -> None:
    async def main() -> None:
        async with Members(tmp_path, 1) as members:
            items = [KeyValue(b"k", b"", 1, 1, 1, 0)]
            for path in ("/eu", ""):
                assert (
                    await copying.write_keys(
                        EtcdAddress.parse(members.address + path), RealClock(), items, 100
                    )
                    == 1
                )
            with pytest.raises(
                ConfigError,
                match="`etcdctl del --prefix test/keys/` and `etcdctl del --prefix test/cluster/`",
            ):
                await copying.write_keys(EtcdAddress.parse(members.address), RealClock(), items, 100)
            with pytest.raises(ConfigError, match="would be inside"):
                EtcdAddress.parse(members.address + "/keys/eu")

    run(main())
