"""The round that Quorate shares with Horde and Swarm, on a cluster that gives prepared answers."""

import asyncio
import os
import time
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from benchmarks import rooms
from benchmarks.harness import UNFINISHED
from benchmarks.peers import elixir
from benchmarks.site import TINY, NotInstalled, Site


@pytest.fixture(autouse=True)
def no_rest(monkeypatch):
    monkeypatch.setattr(rooms, "SETTLE_S", 0)


def finished(*answers):
    """Each answer has the owners of one step. The step after the last answer times out."""
    left = list(answers)

    async def step():
        if not left:
            raise TimeoutError
        return list(left.pop(0))

    async def kill():
        return time.monotonic()

    node = SimpleNamespace(process=SimpleNamespace(pid=os.getpid()))
    values = asyncio.run(rooms.one_round(nullcontext(rooms.Cluster([node], 100, step, step, kill))))
    return [value != UNFINISHED for value in values]


def test_a_round_keeps_the_figures_of_the_steps_that_have_finished():
    assert finished("abc", "abc", "bc") == [True, True, True]
    assert finished("abc", "abc") == [True, False, True]
    assert finished("abc") == [False, False, False]


def test_a_round_fails_if_a_node_has_no_rooms():
    with pytest.raises(RuntimeError, match="should run on 3 nodes, but run on b, c"):
        finished("bc", "bc", "bc")


def test_a_library_is_found_by_erl_libs_or_left_out(monkeypatch, tmp_path):
    (tmp_path / "horde/ebin").mkdir(parents=True)
    (tmp_path / "horde/ebin/horde.app").write_text('{application,horde,[{vsn,"1.2.3"}]}.')
    monkeypatch.setenv("ERL_LIBS", f"{tmp_path / 'absent'}{os.pathsep}{tmp_path}")

    assert elixir.version("Horde") == "1.2.3"
    with pytest.raises(NotInstalled, match=r"Swarm .* ERL_LIBS"):
        asyncio.run(elixir.peers(100)["Swarm"](Site(TINY)))
