"""A PostgreSQL on loopback. Except for more connections, it has its default settings, so each commit is synced."""

import asyncio
import os
import shutil
import signal
import time
from pathlib import Path

import asyncpg

from benchmarks.site import Child, NotInstalled, Site, free_ports


def programs() -> Path | None:
    """Return the folder of PostgreSQL's programs, if it is installed. Debian keeps it off the path."""
    places = [*os.get_exec_path(), *map(str, Path("/usr/lib/postgresql").glob("*/bin"))]
    found = shutil.which("initdb", path=os.pathsep.join(places))
    return Path(found).resolve().parent if found else None


async def start(site: Site, *settings: str) -> str:
    """Start a server, and return its URL."""
    if (folder := programs()) is None:
        raise NotInstalled("PostgreSQL")
    user = "nobody" if os.getuid() == 0 else None  # PostgreSQL refuses to run as root
    data, (port,) = site.folder(), free_ports(1)
    if user is not None:
        shutil.chown(data, user)
    options = ("--auth=trust", "--username=bench", "--locale=C", "--no-sync")
    init = await site.start(folder / "initdb", *options, data, user=user, cwd="/")
    if await init.process.wait():
        raise init.failure("could not create the database")
    listen = ("-k", "", "-h", "127.0.0.1", "-p", port, "--max_connections=200")
    server = await site.start(folder / "postgres", "-D", data, *listen, *settings, user=user, cwd="/")
    site.stack.push_async_callback(_stop, server)
    url = f"postgresql://bench@127.0.0.1:{port}/postgres"
    while server.process.returncode is None:
        try:
            await execute(url, "CHECKPOINT")
        except OSError, asyncpg.CannotConnectNowError:
            await asyncio.sleep(0.05)
        else:
            return url
    raise server.failure("did not start")


async def new_database(server: str, tables: str) -> str:
    """Create a database on the server with this URL, run the statements `tables` in it, and return its URL."""
    name = f"db{time.monotonic_ns()}"
    await execute(server, f"CREATE DATABASE {name}")
    url = f"{server.rpartition('/')[0]}/{name}"
    await execute(url, tables)
    return url


async def execute(url: str, statements: str) -> None:
    db = await asyncpg.connect(url)
    try:
        await db.execute(statements)
    finally:
        await db.close()


async def _stop(server: Child) -> None:
    """Unlike a kill, this ends the backends, and frees the shared memory."""
    if server.process.returncode is None:
        server.process.send_signal(signal.SIGQUIT)
        await server.process.wait()
