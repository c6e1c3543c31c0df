"""The recipes of `examples/recipes/` and of `more_recipes.md` work as printed, including their kills."""

import ast
import re
from contextlib import AbstractContextManager
from itertools import groupby, pairwise
from pathlib import Path

import pytest

from .pages import DOCS, ROOT
from .reader import Reader, reading

pytestmark = pytest.mark.long


def follow(text: str, folder: Path) -> AbstractContextManager[Reader]:
    """Read a recipe, after the set-up that all recipes share."""
    page = folder / "page.md"
    page.write_text((DOCS / "recipes.md").read_text() + text)
    return reading(str(page), folder)


def recipe(heading: str, folder: Path) -> AbstractContextManager[Reader]:
    sections = Path(__file__).with_name("more_recipes.md").read_text().split("\n## ")
    (section,) = [text for text in sections if text.startswith(heading)]
    return follow(section, folder)


def example(name: str, folder: Path) -> AbstractContextManager[Reader]:
    """Save all files of `examples/recipes/`, as the set-up does, and read the commands in the docstring of one."""
    sources = {path.name: path.read_text() for path in (ROOT / "examples/recipes").glob("*.py")}
    text = f"{ast.get_docstring(ast.parse(sources[name]))}\n"
    for file, source in sources.items():
        _, _docstring, code = source.split('"""', 2)
        text += f"```python\n# {file}{code}```\n"
    return follow(text, folder)


def column(text: str, number: int) -> list[str]:
    return [line.split()[number] for line in text.splitlines()]


def owners(text: str, number: int = -1) -> list[str]:
    """The values of a column, without repetitions in a row."""
    return [owner for owner, _ in groupby(column(text, number))]


def seconds(time: str) -> int:
    hour, minute, second = map(int, time.split(":"))
    return 3600 * hour + 60 * minute + second


def test_workers_take_a_lock_in_turn_and_a_dead_leader_has_a_successor(tmp_path: Path) -> None:
    with example("worker.py", tmp_path) as reader:
        reader.type("python worker.py")
        reader.wait(lambda: "leads" in reader.read("work.log"))
        reader.type("kill -9")
        log = reader.look("uniq", lambda out: len(set(re.findall(r"(\d+) leads", out))) == 2)
        for verb in ("bills", "leads"):
            held = [(int(fence), pid) for pid, fence in re.findall(rf"(\d+) {verb} with fence (\d+)", log)]
            assert held == sorted(held) and len(dict(held)) == len(set(held))
        reader.type("kill $a")


@pytest.mark.nightly
def test_one_worker_of_three_polls_and_another_after_its_death(tmp_path: Path) -> None:
    with recipe("Run a loop", tmp_path) as reader:
        reader.type("uvicorn app:app --workers 3")
        reader.look("tail", lambda out: out.count("polls with") == 3)
        reader.type("kill -9")
        reader.look("uniq", lambda out: out.count("polls with") >= 2)
        fences = [int(fence) for fence in owners(reader.read("polls.log"))]
        assert fences == sorted(set(fences))
        assert len(owners(reader.read("polls.log"), 2)) >= 2
        reader.look("quorate top", lambda out: "running" in out)
        reader.type("kill $web")


def test_the_next_owner_of_the_jobs_makes_up_for_the_missed_times(tmp_path: Path) -> None:
    with recipe("Cron", tmp_path) as reader:
        reader.type("python jobs.py")
        reader.look("tail", lambda out: out.count("bill for") == 2)
        reader.type("kill -9")
        reader.wait(lambda: len(owners(reader.read("jobs.log"))) >= 2)
        first = owners(reader.read("jobs.log"))[0]
        log = reader.look("cat", lambda out: out.count("bill for") - out.count(f"process {first}\n") >= 3)
        steps = [(seconds(b) - seconds(a)) % 3600 for a, b in pairwise(re.findall(r"bill for (\S+)", log))]
        assert set(steps) <= {0, 2} and steps.count(0) <= 1, "only the interrupted run may be repeated"
        reader.type("kill $a")


def connected(reader: Reader, process: str) -> bool:
    return all(f"{bot} from {process}: connected" in reader.read("service.log") for bot in ("alice", "bob"))


def test_no_bot_is_refused_in_a_deploy_or_after_a_kill(tmp_path: Path) -> None:
    with recipe("One connection", tmp_path) as reader:
        reader.type("python bots.py old")
        reader.wait(lambda: "old is ready" in reader.read("terminal") and connected(reader, "old"))
        reader.type("python bots.py new")
        reader.wait(lambda: "new is ready" in reader.read("terminal"))
        reader.type("kill $old")
        reader.look("cat", lambda out: out.count("from new: connected") >= 2)
        reader.type("python bots.py spare")
        reader.wait(lambda: "spare is ready" in reader.read("terminal"))
        reader.type("kill -9 $new")
        reader.look("tail", lambda out: out.count("from spare: connected") == 2)
        assert connected(reader, "spare") and "409" not in reader.read("service.log")
        reader.type("kill $spare")


def test_turns_do_not_fork_and_only_the_interrupted_step_is_repeated(tmp_path: Path) -> None:
    with example("agent.py", tmp_path) as reader:
        reader.type("python agent.py")
        reader.wait(lambda: reader.read("terminal").count("ready") >= 2)
        reader.wait(lambda: "Uvicorn running" in reader.read("terminal"))
        answers = sorted(re.findall(r"turn\d: (.*)", reader.type("ask turn2")))
        assert answers in (["1. flight booked", "2. car booked"], ["1. car booked", "2. flight booked"])
        assert "turn3: 3. train booked 4. hotel booked 5. dinner booked\n" in reader.type("kill -9")
        steps = reader.look("tail", lambda out: True)
        assert column(steps, 3) == [f"trip/turn3/{number}" for number in (0, 1, 1, 2)]
        assert len(owners(steps)) == 2
        reader.type("kill $web")


def test_users_of_two_servers_see_each_line_once_while_the_room_moves(tmp_path: Path) -> None:
    with recipe("Rooms", tmp_path) as reader:
        reader.type("uvicorn rooms:app")
        reader.look("tail", lambda out: out.count("Hello") == 4)
        before = reader.read("ada.log")
        reader.type("kill -9")
        reader.look("tail", lambda out: "from Cleo" in out)
        logs = ("ada.log", "bob.log", "cleo.log")
        reader.wait(lambda: all("from Cleo" in reader.read(log) for log in logs))
        assert {reader.read(log) for log in logs} == {f"{before}Hello from Cleo\n"}
        assert len(owners(reader.read("rooms.log"))) >= 2
        reader.type("kill $ada")
