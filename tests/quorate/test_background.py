"""`quorate.start`, `connect` and `lifespan` with a store in a database, within one process."""

import asyncio
import signal
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.asgi import lifespan
from quorate.cli import main
from tests import servers
from tests.support import run

COOKIE = "a cookie for tests"


@dataclass
class VisitsState:
    n: int = 0


class Visits(quorate.Durable[VisitsState]):
    def add(self) -> int:
        self.state.n += 1
        return self.state.n


@pytest.fixture
def store(tmp_path: Path) -> str:
    return f"sqlite://{tmp_path}/quorate.db"


@pytest.fixture
def away() -> Iterator[str]:
    """A database whose port refuses connections."""
    with socket.socket() as held, servers.cookie():
        held.bind(("127.0.0.1", 0))
        yield f"postgresql://app@127.0.0.1:{held.getsockname()[1]}/app"


@pytest.fixture(autouse=True)
def no_store_in_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("QUORATE_STORE", raising=False)


def test_a_node_and_a_client_call_the_same_objects(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_STORE", store)
    with quorate.start(exports=[Visits], preset="wan") as cluster:
        assert cluster.entity(Visits, "a").within(60).call(Visits.add) == 1
        assert cluster.singleton(quorate.Name(Visits, "all")).within(60).call(Visits.add) == 1
        assert cluster.owns and cluster.health().live and not cluster.wait(0)
        with quorate.connect(preset="wan") as client:
            assert client.entity(Visits, "a").within(60).call(Visits.add) == 2
        with quorate.start(exports=[Visits], preset="wan", owns=False) as caller:
            assert caller.entity(Visits, "a").within(60).call(Visits.add) == 3
            assert not caller.owns
    assert cluster.wait() and not cluster.owns and not cluster.health().ready
    with pytest.raises(RuntimeError, match="stopped, so nothing was sent"):
        cluster.run(asyncio.sleep(0))


def test_a_stop_during_the_start_leaves_no_thread_and_no_handler(store: str) -> None:
    handler = signal.getsignal(signal.SIGTERM)
    quorate.start(store=store).stop()
    assert signal.getsignal(signal.SIGTERM) is handler
    assert "quorate node" not in [thread.name for thread in threading.enumerate()]


@pytest.mark.parametrize("begin", [quorate.start, lifespan])
@pytest.mark.parametrize("bad", [{"store": None}, {"store": ""}, {"store": "mysql://db"}, {"preset": "fast"}])
def test_invalid_arguments_raise_in_the_caller(begin: Any, bad: dict[str, Any], store: str) -> None:
    with pytest.raises(quorate.ConfigError):
        begin(**{"store": store, "cookie": COOKIE, **bad})


def test_a_lifespan_takes_a_function_or_arguments(store: str) -> None:
    with pytest.raises(quorate.ConfigError, match="pass store to the Node"):
        lifespan(quorate.Node, store=store)


def test_a_later_failure_is_logged_and_raised(caplog: pytest.LogCaptureFixture) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        name = f"a@127.0.0.1:{taken.getsockname()[1]}"
        with quorate.start(name=name, store="memory", cookie=COOKIE) as cluster:
            for wait in (cluster.wait, cluster.ready):
                with pytest.raises(quorate.LinkError):
                    wait()
            with pytest.raises(RuntimeError, match="has failed, so nothing was sent"):
                cluster.entity(Visits, "a").call(Visits.add)
            assert not cluster.health().live
    assert "runs no loops" in caplog.text


def test_a_blocking_call_on_the_loop_of_the_node_is_refused(store: str) -> None:
    async def block() -> None:
        for call in (cluster.stop, cluster.wait, lambda: cluster.entity(Visits, "a").call(Visits.add)):
            with pytest.raises(RuntimeError, match="on the event loop of the node"):
                call()

    with quorate.start(store=store) as cluster:
        cluster.run(block())


def test_a_client_founds_no_cluster(store: str, tmp_path: Path) -> None:
    with pytest.raises(quorate.QuorateError), quorate.connect(store=store, ready_s=0.3):
        pass
    assert list(tmp_path.iterdir()) == []


def test_a_client_says_that_it_will_not_run_a_loop(store: str, caplog: pytest.LogCaptureFixture) -> None:
    @quorate.only_one("poller")
    async def poll(own: Any) -> None: ...

    @quorate.every(1, name="report")
    async def report() -> None: ...

    quorate.connect(store=store, exports=[poll, Visits, report])
    assert "will not run poll, report, because" in caplog.text and "quorate.start()" in caplog.text


def test_a_program_starts_and_stops_while_the_store_is_away(away: str) -> None:
    async def serve() -> None:
        async with lifespan(store=away, ready_s=0)(None) as state:
            assert state["node"].health().live and not state["node"].health().ready

    run(serve())
    with quorate.start(store=away) as cluster, pytest.raises(quorate.NoQuorum):
        cluster.ready(timeout_s=0.1)


@pytest.mark.long
def test_a_site_joins_when_its_database_is_back() -> None:
    async def serve() -> None:
        with ExitStack() as database:
            async with lifespan(exports=[Visits], store=url, ready_s=0, preset="wan")(None) as state:
                visits = state["node"].entity(Visits, "a")
                with pytest.raises(quorate.QuorateError):
                    await state["node"].entity(Visits, "b").within(0.1).call(Visits.add)
                await asyncio.to_thread(database.enter_context, servers.postgres(folder, folder / "data"))
                assert await visits.within(60).call(Visits.add) == 1

    with servers.folder() as folder, servers.cookie():
        with servers.postgres(folder) as url:
            pass
        asyncio.run(serve())


@pytest.mark.long
def test_a_renamed_class_is_reported_until_it_has_its_former_name(
    store: str, capsys: pytest.CaptureFixture[str]
) -> None:
    class Hits(Visits): ...

    class Views(Visits, name=f"{__name__}.Visits"): ...

    def deploy(export: object, kind: type[Visits]) -> tuple[int, bool]:
        with quorate.start(exports=[export], store=store, preset="wan") as cluster:
            count = cluster.entity(kind, "a").within(60).call(kind.add)
            assert main(["status", "--store", store]) == 0
            return count, f"no running node exports {__name__}.Visits" in capsys.readouterr().out

    renamed = quorate.Exports()
    renamed.export(Hits, formerly=[f"{__name__}.Visits"])
    other = type("Other", (Visits,), {})
    assert deploy(Visits, Visits) == (1, False)
    assert deploy(Views, Views) == (2, False)
    assert deploy(renamed, Hits) == (3, False)
    assert deploy(other, other) == (1, True)
