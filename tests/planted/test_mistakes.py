"""The catalogue of users' mistakes works. `make planted` measures all of it."""

import importlib

import pytest

from . import mistakes


@pytest.mark.parametrize("name", mistakes.NAMES)
def test_each_module_has_what_the_catalogue_needs(name: str) -> None:
    module = importlib.import_module(f"{mistakes.__name__}.{name}")
    assert module.__doc__ and {"EXPORTS", "scenario"} <= vars(module).keys()


@pytest.mark.long
@pytest.mark.parametrize(("nodes", "store"), [(3, "raft"), (5, "sql")])
def test_the_default_faults_reach_a_merge(nodes: int, store: str) -> None:
    trials = (
        mistakes.try_mistake("merge_without_base", seed, nodes=nodes, store=store) for seed in (2, 5, 8)
    )
    coverage = next(filter(mistakes.is_found, trials)).record.coverage
    assert coverage is not None and coverage.gaps() == []
    visits = coverage.classes["visits"]
    assert visits.takeovers and visits.merges and visits.lost_claims
