"""The process is the same before a node opens and after it closes. A missing internal is named at the start."""

import asyncio
import sys
import threading
from pathlib import Path

import pytest

import quorate
from tests.quorate.django.project import output_of


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_closed_node_leaves_the_process_as_it_was(tmp_path, loop):
    (tmp_path / "guest.py").write_text(Path(__file__).with_name("guest.py").read_text())
    assert output_of(f"python guest.py {loop}", tmp_path).count("leaves nothing") == 7


def test_start_refuses_a_python_without_its_exit_hook(monkeypatch):
    start = quorate.start
    monkeypatch.delattr(threading, "_register_atexit")
    with pytest.raises(quorate.core.ConfigError, match=r"Python lacks threading\._register_atexit"):
        start(store="memory")


def test_a_node_says_what_it_cannot_do_without_an_internal(monkeypatch, caplog):
    async def main():
        async with quorate.Node(store="memory", preset="wan") as node:
            await node.ready()

    monkeypatch.delattr(sys, "_current_frames")
    monkeypatch.delattr("django.db.backends.utils.CursorWrapper._execute_with_wrappers")
    asyncio.run(main())
    assert "Python lacks sys._current_frames, so the log cannot" in caplog.text
    assert "Django lacks CursorWrapper._execute_with_wrappers, so the ORM" in caplog.text
