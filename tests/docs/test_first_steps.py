"""The programs and commands that a new user meets first run as printed. Only ports and process ids are replaced."""

import os
import re
import signal
from contextlib import ExitStack
from pathlib import Path
from queue import Queue
from threading import Thread

import psutil
import pytest

from tests.quorate.test_examples import free_base_port

from .pages import DOCS, README, SKILL, blocks, run, save_program, shell, with_ports
from .reader import reading

pytestmark = pytest.mark.long


def use(number: int) -> str:
    """The first screen of the README, and one of its three uses."""
    sections = README.read_text().split("\n## ")
    assert sections[number].startswith(f"{number}. ")
    return sections[0] + sections[number]


def test_the_singleton_of_the_readme_survives_its_node_also_in_a_second_run(tmp_path: Path) -> None:
    text = with_ports(use(1), free_base_port())
    save_program(text, "cluster.py", tmp_path)
    _, command = blocks(text, "sh")
    (printed,) = blocks(text, "text")
    owner = re.compile(r" on \S+")  # other ports give another ring
    for _ in range(2):
        code, output = run(f"exec 2>log; {command}", tmp_path)
        assert (code, owner.sub("", output)) == (0, owner.sub("", printed))
        first, second = owner.findall(output)
        assert first != second
        assert "Traceback" not in (tmp_path / "log").read_text()


def test_the_faults_of_the_readme_are_injected_and_reported(tmp_path: Path) -> None:
    """`docs/images/faults.png` is the top of the report of seed 3, in a window of 1,200 pixels."""
    _, command = blocks(use(3), "sh")
    code, output = run(command, tmp_path)
    assert code == 0 and output.endswith(*blocks(use(3), "text")), output
    assert all(f"{kind}-" in output for kind in ("partition", "kill", "pause"))
    assert "singletons-seed-3.html" in (tmp_path / "out/index.html").read_text()


def test_the_program_of_the_page_on_placement_hands_over_and_reconciles(tmp_path: Path) -> None:
    text = (DOCS / "placement.md").read_text().split("\n## A network partition and its heal\n")[1]
    save_program(text, "views.py", tmp_path)
    assert run("python -W error views.py 2>log", tmp_path) == (0, *blocks(text, "text"))
    assert "Traceback" not in (tmp_path / "log").read_text()


@pytest.mark.parametrize("victim", ["loop", "cron", "entity"])
def test_the_example_of_the_readme_survives_the_kill_of_each_owner(tmp_path: Path, victim: str) -> None:
    page = tmp_path / "page.md"
    page.write_text(use(2).replace("/^loop/", f"/^{victim}/").replace("app.log)", "app.log | tee killed)"))
    kinds = {"loop", "cron", "entity"}

    def owners(log: str) -> dict[str, str]:
        """The latest worker of each kind."""
        return dict(re.findall(r"^(\w+) .* in worker (\d+)$", log, re.MULTILINE))

    with reading(str(page), tmp_path) as reader:
        reader.type("uvicorn app:app --workers 4")
        reader.wait(lambda: reader.read("terminal").count("startup complete") >= 4)
        reader.wait(lambda: set(owners(reader.read("app.log"))) == {"loop", "cron"})
        reader.type("kill -9")
        dead = reader.read("killed").strip()
        reader.wait(lambda: not psutil.pid_exists(int(dead)))  # a call to a dying owner raises `NodeDown`
        reader.look(
            "tail",
            lambda out: (
                set(owners(out)) == kinds and dead not in owners(out).values() and " counts 1 " not in out
            ),
        )
        counts = [int(count) for count in re.findall(r"counts (\d+)", reader.read("app.log"))]
        assert counts == sorted(counts) and set(counts) == set(range(1, counts[-1] + 1))
        assert counts[:2] == [1, 2], "the acknowledged count has survived"
        assert len(counts) - counts[-1] <= 1, "only a count that was not yet saved may be repeated"
        times = re.findall(r"cron job for (\S+)", reader.read("app.log"))
        assert len(times) <= 2 * len(set(times)), "four workers do not each run the job"
        reader.type("kill $web")


class Terminals:
    """The three terminals of `tutorial.md`, and what they have printed so far."""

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
            if found := re.match(r"THE LEDGER RUNS HERE: OS process (\d+), fence (\d+)", line):
                self.owners[int(found[2])] = int(found[1])
            if text in line and (not pids or pid in pids):
                return

    def others(self) -> list[int]:
        return [pid for pid in self.commands if pid != self.owner]


@pytest.mark.usefixtures("children_take_sigint")
def test_the_ledger_of_the_tutorial_loses_no_acknowledged_posting(tmp_path: Path) -> None:
    text = with_ports((DOCS / "tutorial.md").read_text(), free_base_port())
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
        nodes.until("has ended, so it", paused)
        nodes.until("balance", paused)

        alone, others = nodes.owner, nodes.others()
        enter(cut, *others)
        nodes.until("has ended, so it", alone)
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


def test_a_node_can_import_the_ledger_of_the_tutorial(tmp_path: Path) -> None:
    """`deploy.md` passes it to `quorate node --export`."""
    save_program((DOCS / "tutorial.md").read_text(), "ledger.py", tmp_path)
    assert run("python -c 'from ledger import Ledger'", tmp_path) == (0, "")


def test_the_program_of_the_skill_prints_what_it_says(tmp_path: Path) -> None:
    text = SKILL.read_text()
    save_program(text, "counter.py", tmp_path)
    assert run("python -W error counter.py 2>log", tmp_path) == (0, *blocks(text, "text"))
