"""The pages of the use cases work as printed, including their kills."""

import re
from itertools import groupby, pairwise
from pathlib import Path

import pytest

from .reader import Reader, reading

pytestmark = pytest.mark.long


def column(text: str, number: int) -> list[str]:
    return [line.split()[number] for line in text.splitlines()]


def owners(text: str, number: int = -1) -> list[str]:
    """The values of a column, without repetitions in a row."""
    return [owner for owner, _ in groupby(column(text, number))]


def seconds(time: str) -> int:
    hour, minute, second = map(int, time.split(":"))
    return 3600 * hour + 60 * minute + second


def test_one_worker_of_three_polls_and_another_after_its_death(tmp_path: Path) -> None:
    with reading("run-once.md", tmp_path) as reader:
        reader.type("uvicorn bug:app --workers 3")
        reader.wait(lambda: len(set(column(reader.read("bug.log"), 2))) >= 3)
        reader.look("tail", lambda out: len(set(column(out, 2))) == 3)
        reader.type("kill $web")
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
    with reading("cron.md", tmp_path) as reader:
        reader.type("python jobs.py a")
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
    with reading("connections.md", tmp_path) as reader:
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
    with reading("agents.md", tmp_path) as reader:
        reader.type("python agent.py")
        answers = re.findall(r"after turn\d: (.*)", reader.type("ask.py trip turn2"))
        first, second = sorted(answers, key=len)
        assert second in ("flight booked, car booked", "car booked, flight booked") and second.startswith(
            first
        )
        answer = reader.type("kill -9")
        assert f"after turn3: {second}, train booked, hotel booked, dinner booked\n" in answer
        steps = reader.look("tail", lambda out: True)
        assert column(steps, 3) == [f"trip/turn3/{number}" for number in (0, 1, 1, 2)]
        assert len(owners(steps)) == 2
        reader.type("kill $a")


def test_users_of_two_servers_see_each_line_once_while_the_room_moves(tmp_path: Path) -> None:
    with reading("rooms.md", tmp_path) as reader:
        reader.type("uvicorn rooms:app")
        reader.type("Hello from Ada")
        reader.look("tail", lambda out: out.count("Hello") == 4)
        before = reader.read("ada.log")
        reader.type("kill -9")
        reader.look("tail", lambda out: out.count("from Cleo") == 3)
        assert {reader.read(f"{user}.log") for user in ("ada", "bob", "cleo")} == {
            f"{before}Hello from Cleo\n"
        }
        assert len(owners(reader.read("rooms.log"))) >= 2
        reader.type("kill $ada")


def test_a_second_scheduler_takes_over_and_a_beat_that_wakes_up_sends_nothing(tmp_path: Path) -> None:
    with reading("schedulers.md", tmp_path) as reader:
        reader.type("quorate node")
        reader.type("python reports.py")
        reader.wait(lambda: len(owners(reader.read("reports.log"))) == 2)
        reader.look("cat", lambda out: out.count("report") >= 3)
        reader.type("kill $a")
        reader.type("kill -STOP")
        reader.wait(lambda: reader.read("b.log").count("Sending") >= 2)
        reader.look("grep", lambda out: "has lost" in out)
        sent = {name: re.findall(r"\[(.*?): INFO.*Sending", reader.read(name)) for name in ("a.log", "b.log")}
        assert max(sent["a.log"]) < min(sent["b.log"])
        reader.type("kill $a")
        assert "Traceback" not in reader.read("a.log") + reader.read("b.log")
