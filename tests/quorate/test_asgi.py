"""The lifespan of a web application, its node, and what the server hears of both."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from fastapi import FastAPI, Request

import quorate
from quorate.asgi import Message, WithNode, lifespan
from tests.support import run

from .test_members import worker
from .test_node import Counter, names, node


class Server:
    """What a web server does with an application."""

    def __init__(self, app: WithNode) -> None:
        self._app = app
        self._inbox: asyncio.Queue[Message] = asyncio.Queue()
        self._outbox: asyncio.Queue[Message] = asyncio.Queue()

    async def tell(self, step: str) -> Message:
        if step == "startup":
            scope = {"type": "lifespan", "state": {}}
            self.living = asyncio.ensure_future(self._app(scope, self._inbox.get, self._outbox.put))
        await self._inbox.put({"type": f"lifespan.{step}"})
        return await self._outbox.get()

    async def request(self, **state: Any) -> None:
        await self._app({"type": "http", "state": state}, self._inbox.get, self._outbox.put)


class WithDatabase:
    """An ASGI application with a lifespan of its own, which may fail."""

    def __init__(self, fails: str = "") -> None:
        self._fails = fails
        self.saw: list[str] = []

    async def __call__(self, scope: Message, receive: Any, send: Any) -> None:
        state = scope["state"]
        if scope["type"] == "http":
            self.saw.append(f"{state['database']}, {state['node'].health().live}")
            return
        while True:
            event = (await receive())["type"]
            self.saw.append(f"{event}, {state['node'].health().live}")
            if event.endswith(self._fails or "nothing"):
                await send({"type": f"{event}.failed", "message": "no database"})
                raise OSError("no database")
            state["database"] = "open"
            await send({"type": f"{event}.complete"})
            if event == "lifespan.shutdown":
                return


def alone() -> quorate.Node:
    return quorate.Node("web@127.0.0.1", cookie="a cookie for tests", store="memory", preset="local")


def test_an_asgi_application_lives_with_its_node(tmp_path: Path) -> None:
    async def main() -> None:
        (a,) = await names("a")
        seen: list[quorate.Node] = []

        async def app(scope: Message, receive: Any, send: Any) -> None:
            assert scope["type"] == "http"
            seen.append(scope["state"]["node"])
            assert scope["state"]["own"] == 1

        served = Server(WithNode(app, lambda: worker([a])))
        with pytest.raises(RuntimeError, match="lifespan"):
            await served.request()
        async with node(a, [], tmp_path):
            assert await served.tell("startup") == {"type": "lifespan.startup.complete"}
            await served.request(own=1)
            assert seen[0].health().ready
            assert await served.tell("shutdown") == {"type": "lifespan.shutdown.complete"}
            await served.living
        failing = Server(WithNode(app, lambda: worker([a]), ready_s=0.1))
        assert (await failing.tell("startup"))["type"] == "lifespan.startup.failed"
        with pytest.raises(quorate.NoQuorum):
            await failing.living

    run(main())


def test_the_lifespan_of_an_asgi_application_is_within_that_of_its_node() -> None:
    async def main() -> None:
        app = WithDatabase()
        served = Server(WithNode(app, alone))
        assert await served.tell("startup") == {"type": "lifespan.startup.complete"}
        await served.request()
        assert await served.tell("shutdown") == {"type": "lifespan.shutdown.complete"}
        assert app.saw == ["lifespan.startup, True", "open, True", "lifespan.shutdown, True"]

    run(main())


@pytest.mark.parametrize("step", ["startup", "shutdown"])
def test_the_server_hears_that_the_lifespan_of_an_application_failed(step: str) -> None:
    async def main() -> None:
        served = Server(WithNode(WithDatabase(fails=step), alone))
        answer = await served.tell("startup")
        if step == "shutdown":
            assert answer == {"type": "lifespan.startup.complete"}
            answer = await served.tell("shutdown")
        assert answer == {"type": f"lifespan.{step}.failed", "message": "no database"}
        with pytest.raises(RuntimeError, match="no database"):
            await served.living

    run(main())


def test_fastapi_accepts_requests_only_when_the_first_start_of_the_cluster_is_complete(
    tmp_path: Path,
) -> None:
    async def main() -> None:
        voters = await names("a", "b", "c")
        app = FastAPI(
            lifespan=lifespan(lambda: node(voters[0], voters, tmp_path, exports=[Counter]), drain_s=1.0)
        )

        @app.get("/")
        async def count(request: Request) -> int:
            counter = await request.state.node.singleton(quorate.Name(Counter, "counter"))
            total: int = await counter.call(Counter.incr)
            return total

        inbox, outbox, state = asyncio.Queue[Message](), asyncio.Queue[Message](), dict[str, Any]()
        living = asyncio.ensure_future(app({"type": "lifespan", "state": state}, inbox.get, outbox.put))
        await inbox.put({"type": "lifespan.startup"})
        async with node(voters[1], voters, tmp_path) as second:
            with pytest.raises(quorate.NoQuorum):
                await second.ready(timeout_s=0.5)
            assert outbox.empty()
            async with node(voters[2], voters, tmp_path):
                assert await outbox.get() == {"type": "lifespan.startup.complete"}
                scope = {"type": "http", "method": "GET", "path": "/", "query_string": b"", "headers": []}
                await app({**scope, "state": state}, inbox.get, outbox.put)
                assert (await outbox.get())["status"] == 200 and (await outbox.get())["body"] == b"1"
                await inbox.put({"type": "lifespan.shutdown"})
                assert await outbox.get() == {"type": "lifespan.shutdown.complete"}
                await living

    run(main())


def test_a_framework_that_discards_the_state_of_a_lifespan_finds_the_node_in_that_of_its_application() -> (
    None
):
    async def main() -> None:
        litestar, taken = SimpleNamespace(state=SimpleNamespace()), FastAPI()
        taken.state.node = "its own"
        for _ in range(2):  # as tests start an application again
            async with lifespan(alone)(litestar) as state, lifespan(alone)(taken):
                assert litestar.state.node is state["node"]
                assert taken.state.node == "its own"
            assert (vars(litestar.state), taken.state.node) == ({}, "its own")

    run(main())


def test_a_server_without_lifespan_events_is_told_what_to_use() -> None:
    with pytest.raises(RuntimeError, match=r"uvicorn.*Daphne.*quorate\.start"):
        run(Server(WithNode(WithDatabase(), alone)).request())


def test_an_address_in_place_of_shared_metrics_is_a_mistake() -> None:
    address: Any = "127.0.0.1:9102"
    with pytest.raises(quorate.ConfigError, match="SharedMetrics"):
        lifespan(alone, metrics=address)
