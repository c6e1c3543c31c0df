"""A forked child ends by SIGTERM, and its signals never reach its parent's event loop."""

import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, os, signal, sys, threading
import quorate

runner, handler, place = sys.argv[1:]
heard = []
signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs ignore it

def children():
    codes = set()
    for _ in range(10):
        child = os.fork()
        if child == 0:
            threading.Event().wait(5)
            os._exit(1)
        os.kill(child, signal.SIGTERM)  # often before its first instruction
        codes.add(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        if 1 in codes:
            break
    child = os.fork()
    if child == 0:
        os._exit(signal.set_wakeup_fd(-1) != -1 or signal.getsignal(signal.SIGINT) is not signal.default_int_handler)
    assert os.waitpid(child, 0)[1] == 0
    assert not signal.pthread_sigmask(signal.SIG_BLOCK, ())
    return codes

async def main():
    loop, last = asyncio.get_running_loop(), asyncio.Event()
    if handler == "loop":  # as `quorate node` does
        loop.add_signal_handler(signal.SIGTERM, heard.append, "term")
        loop.add_signal_handler(signal.SIGINT, heard.append, "int")
    elif handler == "own":
        signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
    loop.add_signal_handler(signal.SIGUSR1, last.set)
    async with quorate.Node("a@127.0.0.1:0", cookie="only-for-this-test-of-forks"):
        codes = await asyncio.to_thread(children) if place == "thread" else children()
        os.kill(os.getpid(), signal.SIGUSR1)  # arrives after all that the children have caused
        await last.wait()
    print(codes, heard)

{"asyncio": asyncio.run, "quorate": quorate.run}[runner](main())
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("runner", "handler", "place", "code"),
    [
        ("quorate", "none", "thread", -15),
        ("quorate", "loop", "loop", -15),
        ("asyncio", "loop", "thread", -15),
        ("asyncio", "own", "loop", 7),
    ],
)
def test_sigterm_ends_a_forked_child_and_not_its_parent(
    runner: str, handler: str, place: str, code: int
) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, runner, handler, place],
        capture_output=True,
        text=True,
        timeout=50,
        check=False,
    )
    assert done.stdout == f"{{{code}}} []\n", done.stderr
