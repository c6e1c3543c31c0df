"""A copy or a dump of a SQLite store lets nobody in."""

import asyncio
import sqlite3
import stat
import sys
from contextlib import closing

import pytest

from quorate import CookieError, CookieMismatch, DoesNotStart, Node, Singleton
from quorate.consensus import StoreStopped
from quorate.consensus.store import Terms
from quorate.core import AdminClient

from .test_node_database import PATIENT

posix = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes")


class Counter(Singleton[None]):
    def read(self):
        return 0


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.delenv("QUORATE_COOKIE", raising=False)
    return tmp_path / "app.db"


def stored_cookie(file):
    with closing(sqlite3.connect(file)) as database:
        return database.execute("SELECT cookie FROM quorate_head").fetchone()[0]


def start_once(file):
    async def main():
        async with Node(store=file, **PATIENT) as node:
            await node.ready()

    asyncio.run(main())
    return file.with_name("app.db-cookie")


async def admits(node, cookie):
    try:
        async with AdminClient(node.lowlevel.runtime, node.name, cookie, timeout_s=60):
            return True
    except CookieMismatch:
        return False


def test_the_stored_cookie_is_valid_only_beside_a_node_of_0_7(file, monkeypatch):
    private = start_once(file).read_text().strip()
    stored = stored_cookie(file)
    assert private.encode() not in file.read_bytes()

    async def main():
        async with Node(store=file, **PATIENT) as node:
            await node.ready()
            assert await admits(node, private) and not await admits(node, stored)
            monkeypatch.setattr(
                "quorate.consensus.session_keeper.Terms", lambda *old, cookie_file: Terms(*old)
            )
            async with Node(store=file, cookie=stored, **PATIENT) as old:
                await old.ready()
                await node.store.sessions()
                assert await admits(node, private) and await admits(node, stored)
                await node.connect(old.name, 60)
            await node.store.sessions()
            assert await admits(node, private) and not await admits(node, stored)

    asyncio.run(main())


@posix
@pytest.mark.parametrize(("database", "cookie"), [(0o600, 0o600), (0o644, 0o600), (0o664, 0o640)])
def test_only_the_writers_of_the_database_can_read_the_cookie(file, database, cookie):
    file.touch()
    file.chmod(database)
    assert stat.S_IMODE(start_once(file).stat().st_mode) == cookie


@posix
def test_a_cookie_that_others_can_read_is_refused(file):
    (cookie := start_once(file)).chmod(0o644)
    with pytest.raises(CookieError, match=f"chmod 600 {cookie}"):
        start_once(file)


def test_a_node_whose_cookie_is_refused_takes_no_part_and_says_why(file, caplog):
    start_once(file).write_text("")

    async def main():
        async with Node(store=file, exports=[Counter], **PATIENT) as node:
            assert isinstance(await node.failed(), CookieError)
            with pytest.raises(CookieError):
                await node.ready()
            with pytest.raises(StoreStopped, match="delete it"):
                await node.store.sessions()
            with pytest.raises(DoesNotStart, match="delete it"):
                await node.entity(Counter, 7).within(60).call(Counter.read)
            with pytest.raises(StoreStopped):
                async with node.registry.lock("x"):
                    pass

    asyncio.run(main())
    assert "delete it" in caplog.text


def test_a_damaged_cookie_is_refused(file):
    (cookie := start_once(file)).write_text("")
    with pytest.raises(CookieError, match="delete it"):
        start_once(file)
    cookie.unlink()
    start_once(file)
