"""The parts of the demo detect violated guarantees, so its verdict can be trusted."""

import io
import json

import pytest
from rich.console import Console

from quorate import NoQuorum, OutcomeUnknown, Overloaded
from quorate.core import sleep
from quorate.demo.report import Check, Json, Plain, Report, Rich, StepReport
from quorate.demo.workload import CONCURRENT, NAMES, Demo
from quorate.jepsen_like import Simulation, check_claims, check_fences, simulate
from quorate.jepsen_like.simulation import SimEvent
from quorate.jepsen_like.workloads import RunContext, SimContext


class Context(RunContext):
    now = 2.0


def test_effects_of_a_lower_fence_are_refused_once_a_higher_one_was_seen():
    demo, context = Demo(), Context(["a", "b"])
    writes = [(3, "a"), (3, "a"), (8, "b"), (3, "a"), (8, "b")]
    assert [demo.write(context, "c", *write) for write in writes] == [True, True, True, False, True]
    assert check_fences(context.history).valid


def test_claims_that_overlap_are_seen_by_the_times_of_their_nodes():
    demo, context = Demo(), Context(["a", "b", "c"])
    demo.hold(context, "a", "n", 3, 1.0)
    demo.hold(context, "b", "n", 8, 2.0)
    demo.release(context, "a", "n", 1.9)
    assert check_claims(context.history).valid
    demo.hold(context, "c", "n", 9, 3.0)
    demo.release(context, "b", "n", 3.1, valid=True)
    assert check_claims(context.history).outcome == "invalid"
    assert demo.released_while_valid == 1


@pytest.mark.parametrize(("taken_s", "outcome"), [(1.5, "invalid"), (2.5, "valid")])
def test_the_claims_of_a_killed_node_end_when_it_is_dead_for_certain(taken_s, outcome):
    demo, context = Demo(), Context(["a", "b"])
    demo.hold(context, "a", "n", 3, 1.0)
    demo.happened(context, SimEvent(1.1, "killed", "a", ""))
    demo.hold(context, "b", "n", 8, taken_s)
    assert check_claims(context.history).outcome == outcome


@pytest.mark.parametrize("error", [NoQuorum, OutcomeUnknown, Overloaded])
def test_a_node_takes_names_a_few_at_a_time_and_retries_after_a_transient_error(error):
    names, failed, waiting, counts = NAMES[: 2 * CONCURRENT], set(), set(), []

    async def main():
        async with Simulation(nodes=1) as sim:
            registry = sim.node("n1").registry
            register = registry.register

            async def hindered(name, pid):
                waiting.add(name)
                counts.append(len(waiting))
                await sleep(sim.clock, 0.1)
                waiting.remove(name)
                if name not in failed:
                    failed.add(name)
                    raise error("the store is busy")
                return await register(name, pid)

            vars(registry)["register"] = hindered
            return await SimContext(sim, 0).on("n1", Demo().take, names)

    fences, refused = simulate(main)
    assert (sorted(fences), refused, max(counts)) == (names, 0, CONCURRENT)


# -- the report --------------------------------------------------------------------------------------------


def report(*held_flags: bool, error: str = "", planned: int = 1) -> Report:
    step = StepReport(
        "The sun rises", [Check(f"check {n}", held, "in the east") for n, held in enumerate(held_flags)]
    )
    step.error = error
    return Report([step], planned=planned, took_s=1.5)


def test_a_run_holds_when_every_check_held_and_every_step_was_reached() -> None:
    assert report(True, True).held
    assert report(True, True).verdict() == "all 2 checks held, in 1.5 s"
    for failed in (report(True, False), report(True, error="broke"), report(True, planned=2), Report([], 0)):
        assert not failed.held
    assert report(True, False, planned=3).verdict() == "1 of 2 checks did NOT hold; 2 steps were not reached"
    assert report(True, error="broke").verdict() == "the step 'The sun rises' was not finished"


def test_json_is_one_document(capsys: pytest.CaptureFixture[str]) -> None:
    Json().finish(report(True, False))
    told = json.loads(capsys.readouterr().out)
    assert told["held"] is False and told["steps"][0]["checks"][1] == {
        "what": "check 1",
        "held": False,
        "found": "in the east",
    }


def test_plain_lines_say_which_check_failed(capsys: pytest.CaptureFixture[str]) -> None:
    plain = Plain()
    failed = report(True, False, error="it broke")
    plain.begin(1, 1, failed.steps[0])
    for check in failed.steps[0].checks:
        plain.check(check)
    plain.end(failed.steps[0])
    plain.finish(failed)
    lines = capsys.readouterr().out.splitlines()
    assert "  ok   check 0: in the east" in lines and "  FAIL check 1: in the east" in lines
    assert "  FAIL it broke" in lines and lines[-1].startswith("FAILED: ")


def test_the_table_fits_80_columns_and_holds_every_check() -> None:
    shown = io.StringIO()
    long = "a promise that takes more room than a line of an ordinary terminal has for it, as promises do"
    failed = report(True, False, error=long)
    Rich(Console(file=shown, width=80, force_terminal=True, color_system=None)).finish(failed)
    lines = shown.getvalue().splitlines()
    assert max(map(len, lines)) <= 80
    assert sum("✗" in line for line in lines) == 2 and sum("✓" in line for line in lines) == 1
