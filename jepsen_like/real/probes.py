"""Readiness probes for programs that run as nodes: "tcp://HOST:PORT", an "http://" URL, or a command."""

import asyncio
import shlex
import urllib.request
from contextlib import suppress
from http.client import HTTPException
from subprocess import DEVNULL
from urllib.parse import urlsplit

AGAIN_S = 0.1
TIMEOUT_S = 5.0  # of one try


async def until_ready(probe: str, program: asyncio.subprocess.Process) -> None:
    """Return when the probe succeeds. Raises `ChildProcessError` if the program exits first."""
    while program.returncode is None:
        with suppress(OSError, HTTPException):  # a timeout and an HTTP status of 400 or more are `OSError`s
            async with asyncio.timeout(TIMEOUT_S):
                if await _succeeds(probe):
                    return
        await asyncio.sleep(AGAIN_S)
    raise ChildProcessError(f"the program exited with code {program.returncode} before it was ready")


async def _succeeds(probe: str) -> bool:
    url = urlsplit(probe) if probe.startswith(("tcp://", "http://")) else None
    if url is None:
        command = await asyncio.create_subprocess_exec(*shlex.split(probe), stdout=DEVNULL)
        try:
            return await command.wait() == 0
        finally:
            if command.returncode is None:
                command.kill()
    if url.scheme == "tcp":
        _, writer = await asyncio.open_connection(url.hostname, url.port)
        writer.close()
    else:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        (await asyncio.to_thread(direct.open, probe, timeout=TIMEOUT_S)).close()
    return True
