"""Ordinary mistakes of users, which the default faults of `sim_test` must find: `python -m tests.planted.mistakes`.

To add one, add a module to this folder. Its docstring names the mistake. It has `EXPORTS`, and
`async def scenario(clients, nemesis, sim)`, which fails by an `assert` or by a `FencedTable`. Where `Switch.mended` is true, its code is correct.
"""

import importlib
import pkgutil
from collections.abc import Awaitable, Mapping
from typing import Any

from quorate.jepsen_like import RunSpec
from quorate.jepsen_like.runs.campaign import quiet
from quorate.jepsen_like.testing.trial import Scenario, Trial, try_seed

NAMES = [module.name for module in pkgutil.iter_modules(__path__) if not module.name.startswith("_")]


class Switch:
    mended = False


def try_mistake(name: str, seed: int, *, mended: bool = False, nodes: int = 3, store: str = "raft") -> Trial:
    """Run one seed, as `sim_test` does."""
    module: Any = importlib.import_module(f"{__name__}.{name}")

    def body(given: Mapping[str, object]) -> Awaitable[object]:
        running: Awaitable[object] = module.scenario(given["clients"], given["nemesis"], given["sim"])
        return running

    Switch.mended = mended
    with quiet():
        return try_seed(
            Scenario(name, body, RunSpec(nodes=nodes, store=store, aim="both"), module.EXPORTS), seed
        )


def is_found(trial: Trial) -> bool:
    return isinstance(trial.error, AssertionError) or trial.symptom == "table"
