"""Mistakes in a deploy, which `sim_test(upgrade_to=...)` must find with its defaults: `python -m tests.planted.deploys`.

To add one, add a module to this folder. Its docstring names the mistake. It has the exports `OLD`, the upgrades `WRONG` and `MENDED`,
the words `FOUND` of the verdict, and `async def operation(node, number)`. If the mend changes the old version too, it has `MENDED_OLD`.
"""

import importlib
import itertools
import pkgutil
from collections.abc import Mapping
from typing import Any

from quorate.jepsen_like import RunSpec
from quorate.jepsen_like.runs.campaign import quiet
from quorate.jepsen_like.testing.trial import Scenario, Trial, try_seed

NAMES = [module.name for module in pkgutil.iter_modules(__path__) if not module.name.startswith("_")]


def try_deploy(name: str, seed: int, *, mended: bool = False, store: str = "raft") -> Trial:
    """Run one seed, as `sim_test` does. The test asserts nothing itself."""
    module = _module(name)

    async def body(given: Mapping[str, Any]) -> None:
        clients, numbers = given["clients"], itertools.count()
        await clients.repeat(lambda: clients.call(module.operation, next(numbers)))
        await given["nemesis"].heal_all()
        await clients.insist(module.operation, next(numbers))

    old = getattr(module, "MENDED_OLD", module.OLD) if mended else module.OLD
    upgrade = module.MENDED if mended else module.WRONG
    with quiet():
        return try_seed(
            Scenario(name, body, RunSpec(nodes=3, store=store, aim="both"), old, upgrade=upgrade), seed
        )


def is_found(name: str, trial: Trial) -> bool:
    problems = [text for one in trial.record.verdicts if one.checker == "deploy" for text in one.problems]
    return trial.record.outcome == "invalid" and any(_module(name).FOUND in text for text in problems)


def _module(name: str) -> Any:
    return importlib.import_module(f"{__name__}.{name}")
