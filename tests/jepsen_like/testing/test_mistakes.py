"""A mistake in a user's test or workload never passes, and is named in one sentence."""

import logging
import re
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.cli import main
from quorate.jepsen_like import (
    Clients,
    Fault,
    History,
    Nemesis,
    RunContext,
    SimpleWorkload,
    check_linearizable,
    judge,
    sequential_model,
)
from quorate.jepsen_like.kept import kept as kept_text
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.workloads.base import Skipped, probe
from tests.jepsen_like.report.reading import read

Run = Callable[..., None]
VALID, INVALID, UNKNOWN, NO_VERDICT = 0, 1, 2, 254


class Echo(quorate.Singleton[None]):
    def echo(self) -> int:
        return 1


async def echo(node: quorate.Node) -> int:
    return await (await node.singleton(quorate.Name(Echo, "echo"))).call(Echo.echo)


@pytest.fixture
def run(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Runs a function as a `sim_test`, which keeps its reports in `tmp_path`."""
    monkeypatch.setattr("quorate.jepsen_like.testing.reports.REPORTS", tmp_path)

    def run(function: Callable[..., Awaitable[object]], **options: Any) -> None:
        calm: dict[str, Any] = {"seeds": 1, "nodes": 1, "faults": "none", "time_s": 2, "exports": [Echo]}
        quorate.sim_test(**(calm | options))(function)(request=request)

    return run


def test_only_a_valid_verdict_is_true() -> None:
    assert judge("mine", [], 1, "") and not judge("mine", [], 0, "") and not judge("mine", ["wrong"], 1, "")
    history = History()
    history.complete(2, history.invoke(1, 0, "read"), "ok", 1)
    assert check_linearizable(history, "cas-register", initial=1)
    assert not check_linearizable(history, "cas-register", initial=2)


def test_a_test_without_a_success_is_unknown_and_names_the_missing_export(run: Run) -> None:
    async def calls(clients: Clients) -> None:
        await clients.call(echo)

    async def insists(clients: Clients) -> None:
        await clients.insist(echo, timeout_s=1)

    with pytest.raises(
        pytest.fail.Exception, match=r"unknown\n.*no operation succeeded.*\n.*no node exports"
    ):
        run(calls, exports=[])
    with pytest.raises(TimeoutError, match="no node exports"):
        run(insists, exports=[])


def test_a_forgotten_await_fails_the_test(run: Run) -> None:
    async def forgets(clients: Clients, nemesis: Nemesis) -> None:
        await clients.insist(echo)
        _ = clients.call(echo), clients.insist(echo), clients.repeat(nemesis.heal_all), nemesis.heal_all()

    with pytest.raises(pytest.fail.Exception) as failure:
        run(forgets)
    named = re.findall(r"(\w+)\(...\) was never awaited", str(failure.value))
    assert named == ["call", "insist", "repeat", "heal_all"]


def test_faults_may_be_a_list_of_kinds(run: Run) -> None:
    async def killed(nemesis: Nemesis, sim: Any) -> None:
        assert {fault.kind for fault in nemesis.plan} == {"kill-one"}
        await sim.run_for(2)

    run(killed, faults=["kill-one"])


def test_the_decorator_needs_no_parentheses(request: pytest.FixtureRequest) -> None:
    @quorate.sim_test
    async def bare() -> None:
        pytest.skip("it ran")

    with pytest.raises(pytest.skip.Exception, match="it ran"):
        bare(request=request)


def test_a_single_export_is_refused() -> None:
    options: dict[str, Any] = {"exports": Echo}
    with pytest.raises(quorate.ConfigError, match=r"write exports=\[Echo\]"):
        quorate.sim_test(**options)


def test_the_report_of_a_test_names_its_faults_and_the_owners_of_its_singletons(
    run: Run, tmp_path: Path
) -> None:
    async def fails(clients: Clients, sim: Any) -> None:
        await clients.repeat(lambda: clients.call(echo))
        await clients.insist(echo)
        await sim.run_for(1)
        raise KeyError

    with pytest.raises(KeyError):
        run(fails, faults=[Fault(4.0, "kill-one", 0.1, ("n1",))], time_s=5, shrink_s=0)
    page = next(tmp_path.glob("*.html")).read_text()
    assert re.search(r"1 fault</a>: kill-one n1 at 5", page.partition("</header>")[0])
    first, second = read(page).data["claims"]
    assert (first["key"], first["owner"], second["until"]) == ("echo", "n1", None)
    assert first["fence"] < second["fence"] and first["until"] < second["from"]


def test_the_report_of_a_test_has_the_log_of_each_node(run: Run, tmp_path: Path) -> None:
    async def complain() -> None:
        logging.getLogger("shop").error("out of %s", "tea", exc_info=LookupError("no shelf"))

    async def fails(sim: Any) -> None:
        await sim.start("n2", complain())
        raise KeyError

    handlers = list(logging.root.handlers)
    with pytest.raises(KeyError):
        run(fails, nodes=2, shrink_s=0)
    page = next(tmp_path.glob("*.html")).read_text()
    assert re.search(
        r"<b>n2</b>((?!<b>).)*1\.\d+ ERROR shop: out of tea\nLookupError: no shelf", page, re.DOTALL
    )
    assert logging.root.handlers == handlers


class Nothing(SimpleWorkload):
    exports: Any = (Echo,)

    def draw(self, random: Stream) -> Any:
        return "ask", "echo", None

    async def ask(self, node: quorate.Node, key: str, value: None) -> int:
        return await echo(node)


def counted(history: History) -> Any:
    return judge("mine", [], len(history), "")


def late_none(history: History) -> Any:
    assert history[0]


def a_bool(history: History) -> Any:
    return True


def no_pair(state: int, value: None) -> Any:
    return state


class Good(Nothing):
    checkers = (counted,)


class Typo(Nothing):
    checker = (counted,)


class OneExport(Good):
    exports: Any = Echo


class Bool(Nothing):
    checkers = (a_bool,)


class LateNone(Nothing):
    checkers = (late_none,)


class NoPair(Nothing):
    model = sequential_model("echo", initial=0, writes={"ask": no_pair})


class TwoValues(Good):
    def draw(self, random: Stream) -> Any:
        return "ask", None


class NoMethod(Good):
    def draw(self, random: Stream) -> Any:
        return "aks", "echo", None


class Asserts(Good):
    async def ask(self, node: quorate.Node, key: str, value: None) -> int:
        raise AssertionError("two\nlines")


class Rare(Good):
    async def ask(self, node: quorate.Node, key: str, value: None) -> int:
        quorate.sometimes(node.name == "", "never")
        return await echo(node)


class OwnCheck(Asserts):
    def check(self, context: RunContext) -> Any:
        return (counted(context.history),), ()


class NoVerdicts(Nothing):
    def check(self, context: RunContext) -> Any:
        return [], []


def empty(history: History) -> Any:
    return []


class EmptyList(Nothing):
    checkers = (empty,)


class Observer(Good):
    async def act(self, context: RunContext, node: str, process: int, op: object) -> bool:
        context.note("witness", "seen")
        return True


class Noted(Good):
    def check(self, context: RunContext) -> Any:
        return [judge("mine", [], len(context.history), "fine")], []

    async def begin(self, context: RunContext) -> None:
        context.note("witness", "prepared")


class Skips(Noted):
    async def act(self, context: RunContext, node: str, process: int, op: Any) -> bool:
        raise Skipped


class OnlyProbes(Skips):
    async def settle(self, context: RunContext) -> None:
        await probe(context, "n1", "k", 5.0, lambda: context.sleep(0.1))


class OnlyGoals(Nothing):
    async def begin(self, context: RunContext) -> None:
        quorate.always(False, "this is not in a history")


class NoneCheck(Nothing):
    def check(self, context: RunContext) -> Any:
        return None


class NeverServed(Good):
    async def ask(self, node: quorate.Node, key: str, value: None) -> int:
        raise TimeoutError


def stops(history: History) -> Any:
    next(op for op in history if op.f == "absent")


def exits(history: History) -> Any:
    sys.exit()


def fails(history: History) -> Any:
    pytest.fail("money lost")


class Stops(Nothing):
    checkers = (stops, exits, counted)


class FailsAndStops(Nothing):
    checkers = (fails, stops)


class Fails(Nothing):
    def check(self, context: RunContext) -> Any:
        pytest.fail("this object has seen nothing")


class ExitsAtTheEnd(Good):
    async def settle(self, context: RunContext) -> None:
        sys.exit()


class ExitsInDraw(Good):
    def draw(self, random: Stream) -> Any:
        sys.exit()


def sim(workload: str, *options: str) -> int:
    calm = ["--nodes", "1", "--seeds", "1", "--faults", "none", "--time", "1", "--rate", "2"]
    return main(["jepsen", "sim", "--workload", f"{__name__}:{workload}", *calm, *options])


@pytest.mark.parametrize(
    ("workload", "sentence"),
    [
        ("Nothing", "Nothing checks nothing"),
        ("Typo", "write checkers=[...]"),
        ("OneExport", "write exports=[Echo]"),
        ("Bool", "the checker a_bool must be a verdict"),
        ("LateNone", "the checker late_none must be a verdict"),
        ("NoPair", "must return (next state, reply), not 0"),
        ("TwoValues", "draw must return"),
        ("NoMethod", "has no such method"),
        ("NoneCheck", "check must return (verdicts, windows), not None"),
        ("ExitsInDraw", "SystemExit"),
    ],
)
def test_a_wrong_workload_has_no_verdict(
    workload: str, sentence: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert sim(workload) == NO_VERDICT
    (line,) = capsys.readouterr().err.splitlines()
    assert sentence in line


@pytest.mark.nightly
@pytest.mark.parametrize("command", ["sim", pytest.param("run", marks=pytest.mark.long)])
@pytest.mark.parametrize(
    ("workload", "code", "said"),
    [
        ("OwnCheck", INVALID, "two lines"),
        ("NoVerdicts", UNKNOWN, "returned no verdict"),
        ("EmptyList", UNKNOWN, "returned no verdict"),
        ("NeverServed", UNKNOWN, "no operation succeeded"),
        ("Stops", UNKNOWN, "StopIteration"),
        ("FailsAndStops", INVALID, "money lost"),
        ("ExitsAtTheEnd", INVALID, "SystemExit"),
    ],
)
def test_a_workload_that_goes_wrong_is_never_valid_and_keeps_its_history(
    command: str, workload: str, code: int, said: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options = f"--workload {__name__}:{workload} --nodes 1 --faults none --time 1 --report {tmp_path}"
    seeds = ["--seeds", "1"] if command == "sim" else []
    assert main(["jepsen", command, *options.split(), *seeds]) == code
    assert said in " ".join(capsys.readouterr().out.split())
    assert '"invoke"' in next(tmp_path.glob("history*.jsonl")).read_text()


def test_notes_are_enough_for_a_verdict_but_an_empty_history_is_not() -> None:
    assert sim("Observer") == VALID
    assert sim("Good", "--rate", "0.0001") == UNKNOWN
    assert sim("Noted", "--rate", "0.0001") == UNKNOWN
    assert sim("Skips") == UNKNOWN
    assert sim("OnlyProbes") == UNKNOWN


@pytest.mark.parametrize("workload", ["NoVerdicts", "EmptyList", "Fails", "OnlyGoals"])
def test_a_valid_history_is_unknown_to_a_workload_that_gives_no_verdict(
    workload: str, tmp_path: Path
) -> None:
    assert sim("Good", "--report", str(tmp_path)) == VALID
    options = ["--workload", f"{__name__}:{workload}", "--out", str(tmp_path / "again")]
    assert main(["jepsen", "report", str(tmp_path / "history-1.jsonl"), *options]) == UNKNOWN


MISTAKES = [("--faults", "parttion"), ("--workload", "regstry"), ("--workload", "missing:Workload")]


@pytest.mark.parametrize("mistake", [*MISTAKES, ("--junit", f"{__file__}/junit.xml")])
def test_refused_runs_neither_show_nor_destroy_the_last_report(
    mistake: tuple[str, str], tmp_path: Path
) -> None:
    names = "history.jsonl", "index.html", "results.json", "n1.log"
    for name in (*names, "mine.log"):
        (tmp_path / name).write_text("kept")
    for _ in range(2):
        assert main(["jepsen", "run", *mistake, "--report", str(tmp_path)]) == NO_VERDICT
        kept = {path for path in tmp_path.rglob("*.*") if path.read_text() == "kept"}
        assert kept == {tmp_path / "mine.log", *(tmp_path / "previous" / name for name in names)}


def test_logs_of_runs_with_different_nodes_are_not_mixed(tmp_path: Path) -> None:
    for nodes in ("a", "a.client"), ("b", "c"):
        record = RunRecord("store", 1, nodes, 1.0, History(), (), logs=dict.fromkeys(nodes, ""))
        (tmp_path / "history.jsonl").write_text(kept_text(record))
        for name in (*nodes, "mine"):
            (tmp_path / f"{name}.log").touch()
        assert main(["jepsen", "run", "--faults", "parttion", "--report", str(tmp_path)]) == NO_VERDICT
        assert {path.stem for path in tmp_path.glob("*.log")} == {"mine"}
        assert {path.stem for path in tmp_path.glob("previous/*.log")} == set(nodes)


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_refused_run_leaves_no_pass_in_the_junit_file(mistake: tuple[str, str], tmp_path: Path) -> None:
    (tmp_path / "junit.xml").write_text("passed")
    assert main(["jepsen", "run", *mistake, "--junit", f"{tmp_path}/junit.xml"]) == NO_VERDICT
    assert (tmp_path / "junit.xml").read_text() == ""


def test_a_report_that_cannot_be_moved_leaves_no_pass_in_the_junit_file(tmp_path: Path) -> None:
    for name in ("junit.xml", "index.html", "previous"):
        (tmp_path / name).write_text("passed")
    assert (
        main(["jepsen", "run", "--report", str(tmp_path), "--junit", f"{tmp_path}/junit.xml"]) == NO_VERDICT
    )
    assert (tmp_path / "junit.xml").read_text() == ""


def test_a_wrong_draw_is_found_before_real_processes_start(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["jepsen", "run", "--workload", f"{__name__}:TwoValues", "--nodes", "1"]) == NO_VERDICT
    assert "draw must return" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.nightly
def test_a_wrong_workload_has_no_verdict_in_child_processes_either(capfd: pytest.CaptureFixture[str]) -> None:
    assert sim("NoPair", "--seeds", "1..2", "-j", "2") == NO_VERDICT
    (line,) = capfd.readouterr().err.splitlines()
    assert "must return (next state, reply)" in line


def test_an_error_of_an_operation_is_one_line_that_begins_with_its_message(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert sim("Asserts") == INVALID
    line = r"errors: AssertionError: two lines \(ask echo at [\d.]+ s\) in ask \(test_mistakes.py:\d+\) < "
    assert re.search(line, capsys.readouterr().out)


def test_a_missed_goal_stays_unknown_when_the_history_is_judged_again(tmp_path: Path) -> None:
    assert sim("Rare", "--report", str(tmp_path)) == UNKNOWN
    again = ["jepsen", "report", "--workload", f"{__name__}:Rare", "--out", str(tmp_path / "again")]
    missed, reached = tmp_path / "history-1.jsonl", tmp_path / "history-2.jsonl"
    assert main([*again, str(missed)]) == UNKNOWN
    for folder in (tmp_path, tmp_path / "again"):
        index = (folder / "index.html").read_text()
        assert "<title>unknown: 1 run of" in index and "was never true" in index and "no seed" not in index

    reached.write_text(missed.read_text().replace('"held":false', '"held":true'))
    assert main([*again, str(missed), str(reached)]) == VALID
    reached.write_text(missed.read_text().replace('"held":false', '"hold":true'))
    assert main([*again, str(reached)]) == NO_VERDICT


def test_the_report_of_a_workload_has_the_owners_of_its_singletons(tmp_path: Path) -> None:
    assert sim("Good", "--report", str(tmp_path)) == VALID
    (claim,) = read(next(tmp_path.glob("*seed-1.html")).read_text()).data["claims"]
    assert (claim["key"], claim["owner"]) == ("echo", "n1")
