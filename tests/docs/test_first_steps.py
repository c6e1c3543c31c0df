"""The programs and commands that a new user meets first run as printed. Only ports and process ids are replaced."""

import os
import re
import signal
from contextlib import ExitStack
from pathlib import Path
from queue import Queue
from threading import Thread

import pytest

from tests.quorate.test_examples import free_base_port

from .pages import DOCS, README, SKILL, blocks, matches, run, save_program, shell, with_ports

pytestmark = pytest.mark.long


def prompts(text: str) -> list[str]:
    return re.findall(r"^\$ (.*)", "".join(blocks(text, "console")), re.MULTILINE)


def test_the_poller_of_the_readme_polls(tmp_path: Path) -> None:
    text = README.read_text()
    save_program(text, "poller.py", tmp_path)
    (command,) = re.findall(r"`(quorate node [^`]*)`", text)
    with shell(f"{command} --name node@127.0.0.1:{free_base_port(())}", tmp_path) as node:
        next(matches(node, r"^polling with fence \d+$"))


def test_the_ticker_of_the_home_page_is_taken_over_with_a_higher_fence(tmp_path: Path) -> None:
    text = with_ports((DOCS / "index.md").read_text(), free_base_port())
    save_program(text, "ticker.py", tmp_path)
    start, kill, stop = prompts(text)
    kill = re.sub(r"\d+$", "$owner", kill)
    with shell(f"{start}; read owner; {kill}; read; {stop}; wait", tmp_path) as terminal:
        assert terminal.stdin is not None
        ticks = matches(terminal, r"^[\d:]+ tick in process (\d+), fence (\d+)$")
        first = next(ticks)
        print(first[1], file=terminal.stdin, flush=True)
        later = next(tick for tick in ticks if tick[1] != first[1])
        assert int(later[2]) > int(first[2])
        terminal.communicate("\n")


class Terminals:
    """The three terminals of `ten-minutes.md`, and what they have printed so far."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._stack, self._folder = stack, folder
        self._lines: Queue[tuple[int, str]] = Queue()
        self.commands: dict[int, str] = {}  # of the running nodes, by process id
        self.balances: list[int] = []
        self.owners: dict[int, int] = {}  # process ids by fence

    def start(self, command: str) -> int:
        node = self._stack.enter_context(shell(f"exec {command}", self._folder))

        def read() -> None:
            for line in node.stdout or ():
                self._lines.put((node.pid, line))

        reader = Thread(target=read)
        reader.start()
        self._stack.callback(reader.join)
        self._stack.callback(node.kill)
        self.commands[node.pid] = command
        return node.pid

    @property
    def owner(self) -> int:
        return self.owners[max(self.owners)]

    def until(self, text: str, *pids: int) -> None:
        """Read until one of these processes, or any, has printed the text."""
        while True:
            pid, line = self._lines.get(timeout=60)
            if found := re.match(r"balance (\d+)", line):
                self.balances.append(int(found[1]))
            if found := re.match(r"THE LEDGER RUNS HERE: process (\d+), fence (\d+)", line):
                self.owners[int(found[2])] = int(found[1])
            if text in line and (not pids or pid in pids):
                return

    def others(self) -> list[int]:
        return [pid for pid in self.commands if pid != self.owner]


@pytest.mark.usefixtures("children_take_sigint")
def test_the_ledger_of_ten_minutes_loses_no_acknowledged_posting(tmp_path: Path) -> None:
    text = with_ports((DOCS / "ten-minutes.md").read_text(), free_base_port())
    save_program(text, "ledger.py", tmp_path)
    starts, whereis, kill, pause, wake, cut, heal = blocks(text, "sh")

    def enter(command: str, *pids: int) -> None:
        assert run(re.sub("OWNER|PAUSED|OTHERS", " ".join(map(str, pids)), command), tmp_path) == (0, "")

    with ExitStack() as stack:
        nodes = Terminals(stack, tmp_path)
        for command in starts.splitlines():
            nodes.start(command)
        nodes.until("RUNS HERE")
        nodes.until("balance")
        code, table = run(whereis, tmp_path)
        assert code == 0 and re.search(r"^ledger +[abc]@127", table, re.MULTILINE), table

        dead = nodes.owner
        enter(kill, dead)
        nodes.until("RUNS HERE", *nodes.others())
        nodes.until("balance", nodes.start(nodes.commands.pop(dead)))

        paused = nodes.owner
        enter(pause, paused)
        nodes.until("RUNS HERE", *nodes.others())
        enter(wake, paused)
        nodes.until("has ended, so its singletons stop", paused)
        nodes.until("balance", paused)

        alone, others = nodes.owner, nodes.others()
        enter(cut, *others)
        nodes.until("has ended, so its singletons stop", alone)
        enter(heal, *others)
        nodes.until("RUNS HERE")
        nodes.until("balance", alone)

        for pid in nodes.commands:
            os.kill(pid, signal.SIGINT)
        for pid in nodes.commands:
            os.waitpid(pid, 0)
        before = max(nodes.balances)
        nodes.until("balance", *map(nodes.start, starts.splitlines()))
        assert nodes.balances[-1] > before
        assert len(set(nodes.balances)) == len(nodes.balances)


def test_some_seeds_find_the_planted_bug_again_and_again_and_none_fails_without_it(tmp_path: Path) -> None:
    text = (DOCS / "simulation.md").read_text()
    save_program(text, "test_ledger.py", tmp_path)
    search, repeat = prompts(text)
    code, output = run(search, tmp_path)
    seeds = re.findall(r"^FAILED \S+\[(\d+)\]", output, re.MULTILINE)
    assert code == 1 and seeds, output

    lost = r"an acknowledged posting is lost\nE +(assert \d+ > \d+)"
    _, again = run(repeat.replace("[1]", f"[{seeds[0]}]"), tmp_path)
    assert re.findall(lost, again)[0] == re.findall(lost, output)[0]

    save_program(text.replace("(self.balance)  #", "(self.balance + amount)  #"), "test_ledger.py", tmp_path)
    code, output = run(search, tmp_path)
    assert code == 0, output


def test_the_program_of_the_skill_prints_what_it_says(tmp_path: Path) -> None:
    text = SKILL.read_text()
    save_program(text, "counter.py", tmp_path)
    assert run("python -W error counter.py 2>log", tmp_path) == (0, *blocks(text, "text"))
