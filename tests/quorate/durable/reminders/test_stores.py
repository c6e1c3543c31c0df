"""Hints on the built-in state stores other than the default, with a real node."""

import asyncio
import time
from contextlib import ExitStack, asynccontextmanager

import pytest

from quorate import Node
from quorate.durable.reminders import pages, waker
from tests import servers
from tests.core.links.support import free_port
from tests.quorate.durable.stores.test_databases import COOKIE, start
from tests.support import run

from .support import Bell

pytestmark = pytest.mark.long

DAY_S = 86_400


@pytest.mark.parametrize("kind", ["voters", "sqlite", "redis", "postgres"])
def test_a_reminder_comes_back_from_its_page_after_a_restart_without_a_call(kind, monkeypatch):
    class Heard(Bell, name="bell"):
        def ring(self, note):
            super().ring(note)
            rang.set()

    async def spill(*args):
        if moved := await real_spill(*args):
            paged.set()
        return moved

    @asynccontextmanager
    async def running():
        settings = {"cookie": COOKIE, "states": states, "exports": [Heard], "tune_gc": False}
        async with Node(name, voters=[name], data_dir=folder / "node", preset="local", **settings) as node:
            await node.ready(timeout_s=60)
            yield node

    async def main():
        async with running() as node:
            await node.entity(Heard, "x").within(60).call(Bell.set, "ring", "a", after_s=DAY_S)
            await paged.wait()
        monkeypatch.setattr(type(node.lowlevel.runtime.clock), "wall", lambda _: time.time() + DAY_S)
        async with running() as node:
            await rang.wait()
            assert [key async for key in node.entities(Heard).keys(prefix="")] == ["x"]

    rang, paged = asyncio.Event(), asyncio.Event()
    real_spill, name = pages.Pages.spill, f"a@127.0.0.1:{free_port()}"
    monkeypatch.setattr(pages.Pages, "spill", spill)
    monkeypatch.setattr(pages, "FAR_LIMIT", 0)
    monkeypatch.setattr(waker, "TIDY_S", 0.01)
    with servers.folder() as folder, ExitStack() as stack:
        states = kind if kind == "voters" else start(kind, folder, stack)
        run(main())
