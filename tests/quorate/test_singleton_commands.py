"""The commands that start, list and move singletons, against real nodes."""

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from quorate import GenServer, Name, Node, Singleton, Where
from quorate.cli import main as command
from quorate.cli.failures import DONE, FAILED
from quorate.cli.output import print_singletons
from quorate.registry.singletons import service
from tests.support import run

from .node_in_thread import COOKIE, free_port


class Gateway(Singleton[int], name="shop.Gateway"):
    def node(self) -> str:
        return self.pid.node


class Other(Singleton[int], name="shop.Other"):
    pass


class Cluster:
    """`asked` exports nothing, and `edge` both classes."""

    def __init__(self, asked: Node, edge: Node, capsys: pytest.CaptureFixture[str]) -> None:
        self.asked, self.edge, self._capsys = asked, edge, capsys

    async def prints(self, *arguments: str, code: int = DONE) -> str:
        assert await asyncio.to_thread(command, [*arguments, "--node", self.asked.name]) == code
        told = self._capsys.readouterr()
        return told.out if code == DONE else told.err


@pytest.fixture(autouse=True)
def cookie(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)


@asynccontextmanager
async def two_nodes(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> AsyncIterator[Cluster]:
    a, b = [f"{letter}@127.0.0.1:{await free_port()}" for letter in "ab"]
    async with (
        Node(a, cookie=COOKIE, preset="local", voters=[a], data_dir=tmp_path) as asked,
        Node(
            b, cookie=COOKIE, preset="local", cluster=[a], exports=[Gateway, Other], roles=["edge"], zone="eu"
        ) as edge,
    ):
        await edge.ready(timeout_s=30)
        await (await edge.singleton(Name(Gateway, "first"))).call(Gateway.node)
        yield Cluster(asked, edge, capsys)


def test_a_singleton_is_started_through_a_node_that_does_not_export_its_class(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    async def main() -> None:
        async with two_nodes(capsys, tmp_path) as cluster:
            told = await cluster.prints("ensure", "x", "shop.Gatewy", code=FAILED)
            assert "exported: shop.Gateway, shop.Other" in told
            assert cluster.asked.singletons.status_of("x") is None
            told = await cluster.prints("ensure", "x", "shop:Gateway", "--tag", "gpu=yes")
            assert f"{cluster.edge.name} does not meet Where(tags={{'gpu': 'yes'}})" in told
            assert "meets Where" in await cluster.prints("singletons", "x")
            options = ["--role", "edge", "--zone", "us,eu", "--apart", "gateways", "--json"]
            told = await cluster.prints("ensure", "x", "shop.Gateway", *options)
            assert json.loads(told) == {"name": "x", "no_node": None}
            spec = cluster.asked.singletons._directory.wants[b"sx"]
            assert (spec.where, spec.apart) == (Where(roles=["edge"], zones=["eu", "us"]), "gateways")
            ref = await cluster.edge.singleton(Name(Gateway, "x"))
            assert await ref.call(Gateway.node) == cluster.edge.name
            assert "is a shop.Gateway, not" in await cluster.prints("ensure", "x", "shop.Other", code=FAILED)

            told = await cluster.prints("move", "x", cluster.asked.name, code=FAILED)
            assert "does not export shop.Gateway, so 'x' was not moved" in told
            await cluster.prints("move", "x", cluster.edge.name)
            assert "pinned" in await cluster.prints("singletons", "x")
            await cluster.prints("unpin", "x")
            assert "pinned" not in await cluster.prints("singletons", "x")

    run(main())


def test_singletons_are_listed_in_pages_and_without_partitions(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service, "PAGE", 2)

    async def main() -> None:
        async with two_nodes(capsys, tmp_path) as cluster:
            names = [f"gateway/{number}" for number in range(4)]
            for number, name in enumerate(names):
                await (await cluster.edge.singleton(Name(Gateway, name))).call(Gateway.node)
                await cluster.edge.entity(Gateway, number).call(Gateway.node)
            assert len((await cluster.asked.singletons.page("gateway/"))[0]) == 2
            for prefix, expected in (("", ["first", *names]), ("gateway/", names), ("none", [])):
                found = json.loads(await cluster.prints("singletons", prefix, "--json"))
                assert [(one["name"], one["owner"]) for one in found] == [
                    (name, cluster.edge.name) for name in expected
                ]

    run(main())


def test_a_failed_singleton_is_shown_with_its_reason_within_80_columns(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("TERM", "xterm")
    error = "ConnectionRefusedError(111, 'no database at db.internal.example.com:5432')"
    failed = {"listed": "billing/ledger", "failed": True, "error": error, "failed_starts": 130}
    print_singletons([failed], up_to_date=True)
    rows = capsys.readouterr().out.splitlines()[1:]
    assert rows[0].split()[:2] == ["billing/ledger", "failed"] and max(map(len, rows)) <= 80
    assert "db.internal.example.com:5432" in "".join(rows)


def test_names_and_whereis_say_why_a_singleton_runs_nowhere(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    async def main() -> None:
        async with two_nodes(capsys, tmp_path) as cluster:
            await cluster.prints("ensure", "x", "shop.Gateway", "--tag", "gpu=yes")
            assert await asyncio.to_thread(command, ["whereis", "x", "--node", cluster.asked.name]) == FAILED
            assert "meets Where" in capsys.readouterr().out
            await cluster.prints("pause", "x")
            assert "paused" in await cluster.prints("names", "x")

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("number", [2**64, 2**20_000], ids=["large", "huge"])
def test_an_integer_beyond_64_bits_breaks_no_command(
    number: int, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    async def main() -> None:
        async with two_nodes(capsys, tmp_path) as cluster:
            edge, text = cluster.edge, hex(number) if number > 2**100 else str(number)
            metadata = {"id": number, number: [(number,)]}
            for name in ("device", (number,)):
                await edge.registry.register(name, await edge.start(GenServer), metadata=metadata)
            await edge.singleton(Name(Gateway, 2**100))
            found = json.loads(await cluster.prints("whereis", "device", "--json"))
            assert found["metadata"]["id"] == text
            assert str(2**100) in await cluster.prints("singletons", "--json")
            for words in ("names", "status", "singletons", "whereis device", "release device --yes"):
                assert await cluster.prints(*words.split())

    run(main())
