"""Plants a bug in another Python process. `contest.py` copies this file to a `sitecustomize.py`, and appends a call of `install`.

It needs only the standard library, and does nothing until the process imports `quorate`. So any interpreter can load it.
"""

import importlib
import importlib.machinery
import importlib.util
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from types import ModuleType
from typing import Any

PACKAGE = "_quorate_planted"  # not `tests.planted`, since the command may have its own `tests`
PLANTED, FAILED = "planted", "failed"  # files beside `sitecustomize.py`

_active = ExitStack()  # never closed


class AfterImport:
    """An import finder that calls `action` when `quorate` has been imported."""

    def __init__(self, action: Callable[[], None]) -> None:
        self._action = action

    def find_spec(
        self, name: str, path: "Sequence[str] | None", target: "ModuleType | None" = None
    ) -> "importlib.machinery.ModuleSpec | None":
        if name != "quorate":
            return None
        specs = (finder.find_spec(name, path, target) for finder in sys.meta_path if finder is not self)
        spec = next(filter(None, specs), None)
        if spec is not None and spec.loader is not None:
            loader: Any = spec.loader
            execute = loader.exec_module

            def execute_then_act(module: ModuleType) -> None:
                execute(module)
                sys.meta_path.remove(self)
                self._action()

            loader.exec_module = execute_then_act
        return spec


def install(source: str, bug: str) -> None:
    """Plant `bug` of the folder `source` once `quorate` is imported. An empty name loads the same code, but plants nothing."""
    here = Path(__file__).parent

    def plant() -> None:
        try:
            package = sys.modules[PACKAGE] = ModuleType(PACKAGE)
            package.__path__ = [source]
            bugs = importlib.import_module(f"{PACKAGE}.bugs").BUGS
            if bug:
                _active.enter_context(bugs[bug].plant())
        except Exception:
            (here / FAILED).touch()
            raise
        (here / PLANTED).touch()

    sys.meta_path.insert(0, AfterImport(plant))
    _run_hidden_sitecustomize(here)


def _run_hidden_sitecustomize(here: Path) -> None:
    others = [path for path in sys.path if os.path.realpath(path) != os.path.realpath(here)]
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", others)
    if spec is not None and spec.loader is not None:
        spec.loader.exec_module(importlib.util.module_from_spec(spec))
