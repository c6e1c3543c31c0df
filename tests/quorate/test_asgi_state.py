"""An application that manages `app.state.node` itself."""

from unittest.mock import AsyncMock

from fastapi import FastAPI

from quorate.asgi import lifespan
from tests.quorate.node_in_thread import free_port
from tests.support import run


def test_the_node_drains_although_the_application_has_deleted_it_from_its_state(monkeypatch):
    async def main():
        app, drain = FastAPI(), AsyncMock()
        async with lifespan(
            name=f"a@127.0.0.1:{await free_port()}", cookie="x" * 32, store="memory", drain_s=3
        )(app) as state:
            monkeypatch.setattr(type(state["node"]), "drain", drain)
            del app.state.node
        drain.assert_any_await(3)

    run(main())
