"""Development mode, with the real pdb in real processes.

A test that has to stay at a breakpoint for longer than a session counts the beats of a process that goes on.
"""

import os
import pty
import signal
from contextlib import ExitStack

import pytest

from tests import servers
from tests.core.links.support import free_port

from .programs import until

pytestmark = pytest.mark.long

APP = """
    import asyncio, logging, os, sys, time
    import quorate
    from tools import *
    logging.basicConfig(level="WARNING")

    from dataclasses import dataclass

    @dataclass
    class Count:
        n: int = 0

    class Cart(quorate.Durable[Count]):
        async def add(self, stop):
            if stop:
                breakpoint()
            await asyncio.sleep(0.01)
            self.state.n += 1
            return self.state.n

    @quorate.only_one("poller")
    def poll(own):
        hold()
        say("polls for", os.environ["WHO"])
        for beat in range(3000):
            say("beat", beat)
            time.sleep(0.1)

    @quorate.every(0.5, timeout_s=3)
    def report(own):
        if own.state is None:
            began = time.monotonic()
            breakpoint()
            own.checkpoint(1)
            say("went on")
        else:
            wait()

    @quorate.every(5)
    def other(): ...  # it keeps the template, if the import takes longer than that timeout

    async def main(who, what, store):
        os.environ["WHO"] = who
        place = {"name": f"a@127.0.0.1:{store}", "data_dir": "data", "watchdog": True} if store.isdigit() else {"store": store.replace("sqlite://", f"sqlite://{os.getcwd()}/")}
        exports = [report, other] if what == "job" else [Cart, poll]
        async with quorate.Node(cookie="c" * 32, exports=exports, **place) as node:
            await node.ready()
            cart = node.entity(Cart, "ada")
            if what == "handler":
                await cart.within(60).call(Cart.add, False)
                await asyncio.to_thread(wait, "polls")
                say("added", await cart.within(2).call(Cart.add, True), "losses", node.store.session.losses)
            say("ready")
            await asyncio.to_thread(wait, "add")
            say("then added", await cart.within(60).call(Cart.add, False))
            await asyncio.Event().wait()

    if __name__ == "__main__":
        quorate.run(main(*sys.argv[1:]))
"""
SQLITE = "sqlite://quorate.db"
BEATS = 45  # of 0.1 s: longer than a session, and than the timeouts above


@pytest.fixture
def debug(programs, monkeypatch):
    """Starts the application in development mode on a terminal. The result has `types`."""
    programs.write(app=APP)
    monkeypatch.delenv("QUORATE_DEV", raising=False)
    with ExitStack() as stack:

        def start(what, store):
            keys, terminal = pty.openpty()
            stack.callback(os.close, keys)
            stack.callback(os.close, terminal)
            with monkeypatch.context() as patched:
                patched.setenv("QUORATE_DEV", "1")
                program = programs.start("-u", "app.py", "first", what, store, stdin=terminal)
            program.types = lambda line: os.write(keys, f"{line}\n".encode())
            program.says("runs in development mode")
            return program

        yield start


@pytest.fixture
def store(request):
    if request.param == "postgres":
        with servers.folder() as sockets, servers.postgres(sockets) as url:
            yield url
    else:
        yield str(free_port()) if request.param == "voter" else request.param


def stop_in_handler(debug, programs, store):
    first = debug("handler", store)
    first.says("polls for first")
    (programs.folder / "polls").touch()
    first.says(r"\(Pdb\)")
    return first


def stay(program):
    beats = program.output().count("beat ")
    until(lambda: program.output().count("beat ") > beats + BEATS, program.output)


@pytest.mark.parametrize("store", ["memory", "voter"], indirect=True)
def test_a_handler_goes_on_after_a_breakpoint_and_so_does_its_caller(debug, programs, store):
    first = stop_in_handler(debug, programs, store)
    stay(first)
    first.types("n\nn\np self.state\nc")
    first.says("added 2 losses 0")
    assert first.output().count("polls for") == 1


@pytest.mark.nightly
@pytest.mark.parametrize(("store", "dev"), [(SQLITE, "0"), ("postgres", "1")], indirect=["store"])
def test_another_node_takes_nothing_from_a_node_at_a_breakpoint(debug, programs, monkeypatch, store, dev):
    first = stop_in_handler(debug, programs, store)
    monkeypatch.setenv("QUORATE_DEV", dev)
    second = programs.start("app.py", "second", "idle", store)
    second.says("ready")
    stay(first)
    assert "polls for" not in second.output() and "has died" not in second.output()
    first.types("c")
    first.says("added 2 losses 0")
    assert "TWO OWNERS" not in first.output() + second.output()


@pytest.mark.parametrize("store", [SQLITE, "postgres", "voter"], indirect=True)
@pytest.mark.nightly
def test_the_next_start_takes_over_from_a_process_that_was_killed_at_a_breakpoint(debug, programs, store):
    first = stop_in_handler(debug, programs, store)
    first.kill()
    first.wait()
    (programs.folder / "add").touch()
    second = debug("idle", store)
    second.says("then added 2")
    second.says("polls for")
    assert "TWO OWNERS" not in second.output()


@pytest.mark.nightly
def test_a_process_that_is_paused_as_a_whole_loses_its_lease_as_always(debug, programs):
    first = stop_in_handler(debug, programs, SQLITE)
    os.killpg(first.pid, signal.SIGSTOP)
    (programs.folder / "add").touch()
    second = programs.start("app.py", "second", "idle", SQLITE)
    second.says("then added 2")
    second.says("polls for second")
    os.killpg(first.pid, signal.SIGCONT)
    first.types("c")
    first.says("Traceback")
    assert "added 2" not in first.output() and "TWO OWNERS" not in second.output()


@pytest.mark.nightly
def test_a_plain_job_has_the_terminal_and_outlasts_its_timeout_only_in_a_debugger(debug):
    node = debug("job", SQLITE)
    node.says(r"\(Pdb\)")
    node.types("p time.sleep(4) or time.monotonic() - began > 4\nc")
    node.says("(?s)True.*went on.*has not ended within 3 s")
