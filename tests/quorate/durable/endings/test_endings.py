"""Compares the library with `rules.py` in every case of `cases.py`."""

import pytest

from quorate.jepsen_like import simulate

from .cases import ASYNC, DEF, DELIVERIES, FAILS, NEVER, REENTRANT, RETRIES, WAYS, Case, cases_of
from .rules import refusal, with_kills, without_a_kill
from .trials import Trial, staged

pytestmark = pytest.mark.long


@pytest.mark.parametrize("way", WAYS)
def test_each_kind_of_method_ends_by_the_rules_with_a_kill_at_each_commit(way, caplog):
    cases = cases_of(way)

    async def main():
        async with staged(cases, caplog) as stage:
            await stage.run(calm := [Trial(case) for case in cases])
            await stage.run(killed := [one for trial in calm for one in _kills_of(trial)])
        return calm, killed

    calm, killed = simulate(main)
    problems = [
        f"{trial.case}: {problem}"
        for trial in calm
        for problem in _problems(trial, [one for one in killed if one.case == trial.case])
    ]
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("way", DELIVERIES)
def test_a_delivery_that_keeps_failing_saves_nothing_and_is_repeated_and_listed(way, caplog):
    trials = [
        Trial(Case(way, kind, idempotent=False, commit=NEVER, end=end, failures=1000))
        for kind in (DEF, ASYNC, REENTRANT)
        for end in (FAILS, RETRIES)
    ]

    async def main():
        async with staged([trial.case for trial in trials], caplog) as stage:
            await stage.run(trials)

    simulate(main)
    for trial in trials:
        changes, runs, heard, _ = trial.outcome
        assert changes == ("old",) and runs > 3 and "list" in heard and "hook" not in heard, trial
        assert ("traceback" in heard) == (trial.case.end == FAILS), trial


def _kills_of(calm):
    writes = range(1, calm.writes + 1) if refusal(calm.case) is None else ()
    return [Trial(calm.case, (side, write)) for write in writes for side in ("before", "after")]


def _problems(calm, killed):
    if (words := refusal(calm.case)) is not None:
        if not any(words in text for text in calm.texts):
            yield f"no error says {words!r}: {calm.texts}"
        if calm.outcome.changes[:1] != ("old",) or "caller: result" in calm.outcome.heard:
            yield f"it was not refused: {calm.outcome}"
        return
    if calm.outcome != (expected := without_a_kill(calm.case)):
        yield f"{calm.outcome}, but expected {expected}"
    needed, allowed = with_kills(calm.case)
    for trial in killed:
        if not trial.held:
            yield f"the kill {trial.kill} has missed its write"
        elif trial.outcome not in allowed:
            yield f"the kill {trial.kill} gives {trial.outcome}, which is not in {allowed}"
    for missing in needed - {trial.outcome for trial in killed}:
        yield f"no kill gives {missing}"
