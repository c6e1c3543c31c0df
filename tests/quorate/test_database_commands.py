"""The commands work with the URL of a database alone, whether or not they can reach a node."""

import asyncio
import json
import re
import subprocess
import sys
from contextlib import asynccontextmanager, suppress

import pytest
from rich.console import Console

import quorate
import quorate.asgi
from quorate.cli import main
from quorate.cli.connect import chosen_node
from quorate.cli.dashboard import _overview
from quorate.cli.failures import DONE, FAILED, UNREACHABLE, USAGE
from quorate.cli.options import Access
from quorate.consensus import Timing
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.core import ConfigError, QuorateError, real_runtime
from quorate.dashboard import terminal
from quorate.dashboard.query import VIEWS, Query
from tests import servers
from tests.support import run

from .dashboard.test_web import client_of
from .test_members import COUNTER, Counter

PATIENCE_S = 60.0
TIMING = Timing(session_ttl_s=30.0, request_s=30.0, keepalive_s=0.1)
OF_OTHER_STORES = re.compile(r"\b(vot(e|er|ers)|quorum|majority|term|client-\w+)\b")


@pytest.fixture(autouse=True)
def nothing_is_set(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    for variable in ("COOKIE", "NODE", "STORE"):
        monkeypatch.delenv(f"QUORATE_{variable}", raising=False)
    yield
    assert not (tmp_path / ".quorate.cookie").exists()


@pytest.fixture
def url(tmp_path):
    return f"sqlite://{tmp_path}/quorate.db"


@pytest.fixture
def typed(capsys):
    """Runs a command, and returns what it has printed. On a machine that stalls, it may get no answer at first."""

    async def typed(*arguments, code=DONE):
        async with asyncio.timeout(2 * PATIENCE_S):
            while True:
                found = await asyncio.to_thread(main, arguments)
                printed = "".join(capsys.readouterr())
                if found == code or found != UNREACHABLE:
                    break
        assert found == code, printed
        assert not OF_OTHER_STORES.search(printed), printed
        return printed

    return typed


async def until(condition):
    async with asyncio.timeout(PATIENCE_S):
        while not condition():  # noqa: ASYNC110 -- there is no event for it
            await asyncio.sleep(0.01)


@asynccontextmanager
async def running(url, **more):
    async with quorate.Node(store=url, exports=[Counter], timing=TIMING, **more) as node:
        await node.ready()
        await node.singleton(COUNTER)
        await until(lambda: node.name in [one.node for one in node.members()])
        await until(lambda: (found := node.singletons.status_of("counter")) and found.owner)
        yield node
        await node.drain(10)


async def views(url):
    """All documents of the page. They can be drawn, and have no word of other stores."""
    found, console = {}, Console(width=200)
    async with _overview(real_runtime(), None, Access(store=url), False, PATIENCE_S) as overview:
        for view in VIEWS:
            query = Query(view).checked()
            async with asyncio.timeout(PATIENCE_S):
                while True:
                    document = found[view] = await overview.read(query)
                    if document["data"] is not None and document["status"]["level"] != "critical":
                        break
                    await asyncio.sleep(0.1)
            with console.capture() as drawn:
                console.print(terminal.status(document), terminal.Drawing(document, query))
            assert not OF_OTHER_STORES.search(drawn.get()), drawn.get()
    return found


async def steer(url, typed):
    async with running(url, topology="none") as a, running(url, topology="none") as b:
        status = json.loads(await typed("status", "--json"))
        assert status["members"] == sorted([a.name, b.name])
        other = b if status["singletons"][0]["owner"] == a.name else a
        await typed("move", "counter", other.name)
        await until(lambda: other.singletons.pid_of("counter"))
        await typed("pause", "counter")
        await until(lambda: a.singletons.status_of("counter").owner is None)
        assert re.search(r"counter +paused", await typed("status"))
        await typed("resume", "counter")
        await until(lambda: other.singletons.pid_of("counter"))


@pytest.mark.long
def test_nodes_without_ports_are_steered_through_the_store(url, typed, monkeypatch):
    monkeypatch.setenv("QUORATE_STORE", url)
    run(steer(url, typed))


@pytest.mark.long
def test_the_same_works_with_postgresql_and_shows_no_password(typed, monkeypatch):
    async def main(url):
        await steer(url, typed)
        assert "hunter2" not in await typed("status") + await typed("top", "store")
        for _ in range(2):
            assert "hunter2" not in await typed("status", "--store", f"{url}&schema=mistyped", code=USAGE)

    with servers.folder() as folder:
        with servers.postgres(folder) as address:
            monkeypatch.setenv("QUORATE_STORE", url := address.replace("test@", "test:hunter2@"))
            run(main(url))
        assert "hunter2" not in run(typed("status", code=UNREACHABLE))


@pytest.mark.long
def test_each_other_command_works_or_says_why_not(url, typed, monkeypatch):
    async def main():
        async with running(url, topology="none") as node:
            for command in (["members"], ["singletons"], ["names"], ["whereis", "counter"]):
                assert node.name in await typed(*command)
            await typed("ensure", "second", node.exports.known_as(Counter))
            await typed("unpin", "second")
            assert "no singleton" in await typed("remove", "third", "--yes", code=FAILED)
            assert "nothing was changed" in await typed("members", "remove", node.name, code=FAILED)
            for command in ("health", "processes", "drain", "cordon", "uncordon"):
                assert "add --node" in await typed(command, code=USAGE)
                assert "no port" in await typed(command, "--node", node.name, code=UNREACHABLE)
            assert "add --node" in await typed("process", "1", code=FAILED)

    monkeypatch.setenv("QUORATE_STORE", url)
    run(main())


@pytest.mark.long
def test_a_node_is_asked_with_the_cookie_in_the_store(url, typed):
    async def main():
        async with running(url) as node:
            await until(lambda: node.singletons.pid_of("counter"))
            assert "processes" in await typed("status", "--node", node.name, "--store", url)
            assert "Counter" in await typed("process", "counter", "--store", url)
            async with asyncio.timeout(PATIENCE_S):
                while not (await views(url))["processes"]["data"]["rows"]:
                    pass

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("more", [{"topology": "none"}, {"cookie": "one that the operator lacks"}])
def test_a_node_that_cannot_be_asked_is_not_called_down(url, more):
    async def main():
        async with running(url, **more):
            return await views(url)

    found = run(main())
    assert found["now"]["source"] == "store"
    assert found["now"]["status"] == {
        "level": "ok",
        "text": "1 node on sqlite; 1 singleton, all owned; 1 node known only from the store",
    }
    (row,) = found["nodes"]["data"]["rows"]
    assert (row["state"], row["problem"]) == ("member", None) and row["unreached"]
    assert found["singletons"]["data"]["rows"][0]["phase"] == "running"


def test_the_page_acts_through_the_store(url, caplog):
    async def main():
        async with (
            running(url, topology="none") as node,
            _overview(real_runtime(), None, Access(store=url), False, PATIENCE_S) as overview,
        ):
            (row,) = (await views(url))["singletons"]["data"]["rows"]
            fields = {
                "id": row["id"],
                "node": node.name,
                "to": "",
                "confirmed": "counter",
                "who": "ada",
                "why": "a test",
            }
            async with asyncio.timeout(PATIENCE_S):
                while not node.singletons.status_of("counter").paused:
                    with suppress(QuorateError):  # on a machine that stalls
                        await overview.act("pause", **fields)
                    await asyncio.sleep(0.05)
            with pytest.raises(ConfigError, match="only the node itself"):
                await overview.act("drain", **fields)

    run(main())
    assert "'ada' asks to pause 'counter'" in caplog.text


def test_a_node_without_a_port_serves_the_mounted_page(url):
    async def main():
        async with running(url, topology="none") as node, asyncio.timeout(PATIENCE_S):
            page = quorate.asgi.dashboard(node, user=lambda request: "ada")
            async with client_of(page) as client:
                while (await client.get("/view")).json()["source"] != node.name:  # noqa: ASYNC110 -- as a browser does
                    await asyncio.sleep(0.05)
            await page._opened[0].aclose()

    run(main())


def test_a_database_that_cannot_write_is_reported(url, capsys, monkeypatch):
    async def found():
        async with running(url):
            pass

    async def full(*_):
        raise DatabaseProblem("the disk is full")

    run(found())
    monkeypatch.setattr("quorate.consensus.engines.sql.sqlite.SqliteLog.append", full)
    monkeypatch.setattr("quorate.cli.observer.PROBLEM_S", 0.1)
    assert main(["status", "--store", url]) == UNREACHABLE
    assert re.search("the disk is full|no reply", capsys.readouterr().err)


def test_the_commands_work_while_no_node_runs(url, typed):
    async def main():
        async with running(url):
            pass
        await typed("pause", "counter", "--store", url)
        assert re.search(r"(?s)none is running.*counter +paused", await typed("status", "--store", url))
        assert (await views(url))["now"]["status"] == {
            "level": "warning",
            "text": "0 nodes on sqlite; 1 singleton, 1 paused",
        }

    run(main())


@pytest.mark.parametrize("command", ["status", "top", "ui --port 0", "pause x", "members", "backup"])
def test_a_mistyped_path_is_an_error_and_creates_nothing(command, url, typed, tmp_path):
    assert "quorate.db" in run(typed(*command.split(), "--store", url, code=USAGE))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "address",
    [
        "postgress://ann:hunter2@127.0.0.1/x",
        "postgress://127.0.0.1/x?password=hunter2",
        "host=127.0.0.1 password=hunter2",
    ],
)
@pytest.mark.parametrize(
    "command",
    ["status --store", "status", "status --json", "node --store", "store copy nowhere", "store raise-fences"],
)
def test_no_error_repeats_a_password(command, address, capsys, monkeypatch):
    monkeypatch.setenv("QUORATE_COOKIE", "a cookie for tests")
    assert main([*command.split(), address]) == USAGE
    assert "hunter2" not in "".join(capsys.readouterr())


@pytest.mark.parametrize(
    ("node", "store", "variables", "chosen"),
    [
        (None, None, {"STORE": "etcd://127.0.0.1/x"}, "127.0.0.1:9100"),
        (None, None, {"STORE": "sqlite://x"}, None),
        (None, None, {"STORE": "sqlite://x", "NODE": "b"}, "b"),
        (None, "sqlite://x", {"NODE": "b"}, None),
        ("a", "sqlite://x", {"NODE": "b"}, "a"),
    ],
)
def test_options_come_before_variables_and_nodes_before_stores(node, store, variables, chosen, monkeypatch):
    for name, value in variables.items():
        monkeypatch.setenv(f"QUORATE_{name}", value)
    assert chosen_node(node, Access(store=store)) == chosen


@pytest.mark.long
@pytest.mark.parametrize("topology", ["on-demand", "none"])
def test_a_node_needs_only_the_url_and_is_not_listed_after_its_death(topology, url, typed):
    async def listed(name):
        async with asyncio.timeout(PATIENCE_S):
            while name not in json.loads(await typed("status", "--json", "--store", url))["members"]:
                pass

    command = [sys.executable, "-m", "quorate", "node", "--store", url, "--topology", topology, "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            opened = next(one for one in map(json.loads, process.stdout) if one["event"] == "session_opened")
            run(listed(opened["node"]))
        finally:
            process.kill()
    assert "none is running" in run(typed("status", "--store", url))
