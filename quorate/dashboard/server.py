"""Serves the page on the loopback address, for `quorate ui`. Needs `pip install 'quorate[ui]'`."""

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import uvicorn

from .web import Page

HOST = "127.0.0.1"


async def serve(page: Page, port: int, listening: Callable[[], object]) -> None:
    """Serve until this is cancelled. `listening()` is called as soon as a browser can connect."""

    class Server(uvicorn.Server):
        def capture_signals(self) -> Any:
            return nullcontext()  # the command handles them

        async def main_loop(self) -> None:
            """Unlike uvicorn's own, this does not wake up ten times a second."""
            listening()
            try:
                await asyncio.Future()
            finally:
                page.closing = True
                await self.shutdown()

    config = uvicorn.Config(
        page, HOST, port, ws="none", lifespan="off", log_config=None, access_log=False, proxy_headers=False
    )
    config.timeout_graceful_shutdown = 3
    await Server(config).serve()
