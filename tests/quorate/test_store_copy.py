"""A cluster moves to another store with the states of its singletons, and its fences never fall."""

import asyncio
import json
import shutil
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import quorate
from quorate.cli import main
from quorate.cli.failures import DONE, FAILED, INTERRUPTED, USAGE
from quorate.cli.jepsen import NO_VERDICT
from quorate.consensus import StoreError
from quorate.consensus.engines.etcd import copying
from tests.consensus.engines.etcd.members import Members
from tests.core.links.support import until
from tests.support import run

from .test_members import Counter
from .test_node import names, node


class Unsaved(Counter):
    copy_every_s = 600

    def reconcile(self, parked: quorate.Parked[int]) -> None:
        self.n += parked.state - (parked.base or 0)


async def incremented(name: str, kind: type[Counter] = Counter, **store: Any) -> tuple[int, int]:
    """Start a node with this store, increment the counter, and stop the node. Returns its value and its fence."""
    async with quorate.Node(name, cookie="a cookie for tests", exports=[kind], **store) as one:
        value = await (await one.singleton(quorate.Name(kind, "counter"))).within(30).call(Counter.incr)
        status = one.singletons.status_of("counter")
        assert status is not None and status.fence is not None
        await one.drain(10)
        return value, status.fence


@pytest.mark.long
@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
def test_singletons_move_to_etcd_and_back(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def copy(*arguments: str) -> int:
        return main(["store", "copy", *arguments])

    async def moves() -> list[tuple[int, int]]:
        (name,) = await names("a")
        old, new = str(tmp_path / "old"), str(tmp_path / "new")
        async with Members(tmp_path / "etcd", 1) as members:
            seen = [await incremented(name, data_dir=old)]
            assert await asyncio.to_thread(copy, old, members.address) == DONE
            seen.append(await incremented(name, store=members.address))
            assert await asyncio.to_thread(copy, old, members.address) == USAGE
            assert await asyncio.to_thread(copy, members.address, new, "--name", name) == DONE
            seen.append(await incremented(name, data_dir=new))
        return seen

    values, fences = zip(*run(moves()), strict=True)
    assert values == (1, 2, 3)
    assert list(fences) == sorted(set(fences))
    assert "already" in capsys.readouterr().err


@pytest.mark.parametrize("drained", [False, True])
@pytest.mark.long
def test_a_store_is_copied_only_if_it_has_the_latest_states(
    drained: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The voter that stops last has no majority, so it keeps its states on its disk."""

    async def stop(one: quorate.Node) -> None:
        await one.drain(10)
        await one.close()

    async def stopped() -> list[str]:
        voters = await names("a", "b", "c")
        async with AsyncExitStack() as stack:
            nodes = [
                await stack.enter_async_context(node(x, voters, tmp_path, exports=[Unsaved], preset="lan"))
                for x in voters
            ]
            await until(lambda: len(nodes[2].members()) == 3)
            counter = (await nodes[2].singleton(quorate.Name(Unsaved, "counter"))).within(30)
            await nodes[2].singletons.move("counter", voters[2])
            await until(lambda: nodes[2].singletons.pid_of("counter") is not None)
            await counter.call(Counter.incr)
            if drained:
                await asyncio.gather(*map(stop, nodes))
            for one in nodes:
                await one.close()
        return voters

    a, _, c = run(stopped())
    assert main(["recover", "--json", *(str(tmp_path / x) for x in "abc")]) == DONE
    best = max(json.loads(capsys.readouterr().out), key=lambda row: (row["term"], row["entry"]))
    copy = ["store", "copy", best["directory"], str(tmp_path / "new"), "--name", a]
    if not drained:
        assert main(copy) == FAILED
        assert f"1 on {c}, such as 'counter'" in capsys.readouterr().err
        copy.append("--force")
    assert main(copy) == DONE
    assert run(incremented(a, Unsaved, data_dir=tmp_path / "new"))[0] == 1 + drained
    assert main(["store", "copy", str(tmp_path / "new"), str(tmp_path / "next"), "--name", a]) == DONE
    assert ("earlier owners" in capsys.readouterr().err) != drained


@pytest.mark.parametrize(
    "command",
    [
        ["store", "copy", "nowhere", "etdc://ann:secret@h/x"],
        ["store", "copy", "etdc://ann:secret@h/x", "etcd://h/x"],
        ["store", "raise-fences", "etdc://ann:secret@h/x"],
        ["node", "--store", "ann:secret@h:2379/x"],
        ["jepsen", "sim", "--store", "etcd://ann:secret@h/x"],
    ],
)
def test_a_mistyped_address_is_refused_without_its_password(
    command: list[str], capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", "a cookie for tests")
    assert main(command) == (NO_VERDICT if command[0] == "jepsen" else USAGE)
    assert "secret" not in "".join(capsys.readouterr())


@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
def test_nodes_with_different_stores_say_that_they_are_two_clusters(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        a, b = await names("a", "b")
        async with (
            Members(tmp_path / "etcd", 1) as members,
            quorate.Node(a, cookie="a cookie for tests", data_dir=tmp_path / "a") as one,
            quorate.Node(b, cookie="a cookie for tests", store=members.address, seeds=[a]),
        ):
            await until(lambda: bool(one.nodes()))
            assert f"{b} has another store than {a}" in caplog.text

    run(main())


@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
@pytest.mark.long
def test_what_cannot_be_copied_as_a_whole_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def copied(*arguments: str) -> tuple[int, str]:
        return main(["store", "copy", *arguments]), capsys.readouterr().err

    async def tries() -> None:
        (name,) = await names("a")
        old, new = str(tmp_path / "old"), ("--name", name)
        await incremented(name, data_dir=old)
        async with Members(tmp_path / "etcd", 1) as members:
            etcd = members.address
            code, error = await asyncio.to_thread(copied, f"{etcd}/typo", str(tmp_path / "new"), *new)
            assert code == USAGE and "no keys" in error
            async with quorate.Node(name, cookie="a cookie for tests", store=etcd) as one:
                await one.ready(timeout_s=30)
                code, error = await asyncio.to_thread(copied, etcd, str(tmp_path / "new"), *new)
                assert code == USAGE and "stop the nodes" in error and name in error
            with monkeypatch.context() as broken:
                broken.setattr(copying, "_batches", Mock(side_effect=KeyboardInterrupt))
                assert (await asyncio.to_thread(copied, old, f"{etcd}/half"))[0] == INTERRUPTED
            code, error = await asyncio.to_thread(copied, old, f"{etcd}/half")
            assert code == USAGE and "already" in error
            async with quorate.Node(name, cookie="a cookie for tests", store=f"{etcd}/half") as one:
                with pytest.raises(StoreError, match="interrupted"):
                    await one.store.get(b"k")

    run(tries())
