"""SIGTERM ends a program of `quorate.run` as Ctrl-C does, but with exit code 0."""

import asyncio
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import quorate

from .node_in_thread import free_port

RUNS = """
import asyncio, signal, threading
import quorate

async def main():
    try:
        print("started", flush=True)
        await asyncio.sleep(60)
    finally:
        print("cleans up", flush=True)
        await asyncio.sleep(CLEANS_UP_S)
        print("clean", flush=True)
"""

COUNTS = """
import asyncio, sys
import quorate

class Counter(quorate.Singleton[int]):
    count = 0

    def take_over(self, state):
        self.count = state or 0

    def hand_over(self):
        return self.count

    def add(self):
        self.count += 1
        return self.count

async def main():
    async with quorate.Node(sys.argv[1], cookie="only-for-an-example", data_dir="data", exports=[Counter]) as node:
        counter = await node.singleton(quorate.Name(Counter, "counter"))
        print(await counter.call(Counter.add), flush=True)
        await asyncio.sleep(60)

quorate.run(main())
"""


def ended(program: str, *signals: int, cwd: Path, arguments: tuple[str, ...] = ()) -> tuple[str, str, int]:
    """Run a program. Send the next signal whenever it has printed a line. Returns the output, stderr, and the exit code."""
    with subprocess.Popen(
        [sys.executable, "-W", "error", "-c", program, *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=cwd,
    ) as running:
        assert running.stdout is not None and running.stderr is not None
        try:
            told = ""
            for number in signals:
                told += running.stdout.readline()
                running.send_signal(number)
            told += running.stdout.read()
            return told, running.stderr.read(), running.wait(30)
        finally:
            running.kill()


@pytest.mark.long
def test_sigterm_lets_main_clean_up_and_ends_the_program_with_0(tmp_path: Path) -> None:
    program = RUNS.replace("CLEANS_UP_S", "0.01") + "quorate.run(main())"
    assert ended(program, signal.SIGTERM, cwd=tmp_path) == ("started\ncleans up\nclean\n", "", 0)


@pytest.mark.long
def test_a_second_sigterm_ends_the_program_immediately(tmp_path: Path) -> None:
    program = RUNS.replace("CLEANS_UP_S", "60") + "quorate.run(main())"
    expected = ("started\ncleans up\n", "", -signal.SIGTERM)
    assert ended(program, signal.SIGTERM, signal.SIGTERM, cwd=tmp_path) == expected


@pytest.mark.long
def test_the_programs_own_handler_of_sigterm_stays(tmp_path: Path) -> None:
    own = "signal.signal(signal.SIGTERM, lambda *_: print('mine', flush=True) or exit(7))\n"
    program = RUNS.replace("CLEANS_UP_S", "0") + own + "quorate.run(main())"
    told, _, code = ended(program, signal.SIGTERM, cwd=tmp_path)
    assert (told.splitlines()[:2], code) == (["started", "mine"], 7)


@pytest.mark.long
def test_in_another_thread_sigterm_has_its_usual_effect(tmp_path: Path) -> None:
    program = (
        RUNS + "thread = threading.Thread(target=lambda: quorate.run(main()))\nthread.start()\nthread.join()"
    )
    assert ended(program, signal.SIGTERM, cwd=tmp_path) == ("started\n", "", -signal.SIGTERM)


def test_after_run_sigterm_has_its_usual_effect_again() -> None:
    async def handler() -> object:
        return signal.getsignal(signal.SIGTERM)

    before = signal.getsignal(signal.SIGTERM)
    assert quorate.run(handler()) is not before
    assert signal.getsignal(signal.SIGTERM) is before


def test_run_says_that_it_needs_a_coroutine() -> None:
    async def main() -> None: ...

    wrong: Any = main
    with pytest.raises(TypeError, match=r"for example run\(main\(\)\)"):
        quorate.run(wrong)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.usefixtures("children_take_sigint")
@pytest.mark.long
def test_a_node_that_is_stopped_by_a_signal_keeps_the_state_of_its_singletons(
    tmp_path: Path, number: int
) -> None:
    name = f"a@127.0.0.1:{asyncio.run(free_port())}"
    assert ended(COUNTS, number, cwd=tmp_path, arguments=(name,))[0] == "1\n"
    assert ended(COUNTS, number, cwd=tmp_path, arguments=(name,))[0] == "2\n"
