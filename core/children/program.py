"""How a fresh interpreter finds a function of this program, without running the program again.

A module is imported. The main script is run under another name, as `multiprocessing` does it, so a `__main__` guard works.
A script without one is run up to the statement that starts the node; of the rest, only imports, definitions and constants are.
"""

import ast
import importlib
import os
import sys
import threading
from contextlib import suppress
from functools import reduce
from inspect import isasyncgen, isawaitable, iscoroutinefunction, isgenerator, unwrap
from types import FrameType, ModuleType
from typing import Any, NamedTuple

from quorate.core.host.loop_monitor import frames_of

IN_CHILD = "QUORATE_CHILD"  # in the environment
SCRIPT = "__mp_main__"  # the name of the main script in a child, ours or one of `multiprocessing`
MAIN = ("__main__", SCRIPT)
KNOWN_AS = "__quorate_known_as__"  # in its globals there: the name under which the parent exports its classes
_STARTS = "__quorate_starts__"  # in the main script's globals: the lines that have started a node
_DEFINITIONS = (ast.Import, ast.ImportFrom, ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
_ASSIGNMENTS = (ast.Assign, ast.AnnAssign)


def in_child() -> bool:
    """Whether this process runs a blocking function for a node, or was started by one that does."""
    return IN_CHILD in os.environ


def may_start_node() -> bool:
    """Call this where a program starts its node in the background, which it may do at import. Returns False in a child."""
    if (script := _script_frame()) is not None:
        script.f_globals.setdefault(_STARTS, []).append(script.f_lineno)
    return not in_child()


def _module_frames(thread: int) -> list[FrameType]:
    """The top levels of the modules that a thread runs, outermost first."""
    frames = frames_of(thread)
    return [
        one for one in reversed(frames) if one.f_code.co_name == "<module>" and "__file__" in one.f_globals
    ]


def _script_frame() -> FrameType | None:
    frames = _module_frames(threading.main_thread().ident or 0)
    return next((one for one in reversed(frames) if one.f_globals.get("__name__") in MAIN), None)


class Origin(NamedTuple):
    """When a function was declared: during the import of which outermost module, and at which line of the main script.

    `values` are the numbers, flags and texts among the globals of its own module at that time.
    """

    importer: str
    line: int
    values: dict[str, object]

    @classmethod
    def here(cls) -> "Origin":
        scopes = [one.f_globals for one in _module_frames(threading.get_ident())]
        names = [str(one.get("__name__")) for one in scopes]
        own = scopes[-1].copy() if scopes else {}
        script = _script_frame()
        return cls(
            next((one for one in names if one not in MAIN), ""),
            0 if script is None else script.f_lineno,
            {name: value for name, value in own.items() if type(value) in (bool, int, float, str, bytes)},
        )


class Location(NamedTuple):
    """Where a function is. Of a script, the line `started` has started the node, and `running` is in progress (0: none)."""

    module: str
    known_as: str
    name: str
    file: str
    package: str | None
    importer: str
    started: int
    running: int
    django: bool

    @classmethod
    def of(cls, function: Any, origin: Origin, known_as: str) -> "Location":
        module, script = vars(sys.modules[function.__module__]), _script_frame()
        running = 0 if script is None else script.f_lineno
        return cls(
            function.__module__,
            known_as,
            function.__qualname__,
            module.get("__file__") or "",
            module.get("__package__"),
            origin.importer,
            min((line for line in module.get(_STARTS, ()) if line > origin.line), default=0),
            running if running > origin.line else 0,
            "django.apps" in sys.modules and "DJANGO_SETTINGS_MODULE" in os.environ,
        )

    def load(self) -> object:
        """In the child: return what has the function's name. Raises whatever an import raises."""
        root = self.file
        for _ in range(self.module.count(".") + 1 + (os.path.basename(root) == "__init__.py")):
            root = os.path.dirname(root)
        if self.module not in MAIN and root not in sys.path:  # Celery has it there only while it imports
            sys.path.append(root)
        if self.django:
            importlib.import_module("django").setup()
        found = attribute(self._run(SCRIPT, "__main__") if self.module in MAIN else self._import(), self.name)
        if found is None:
            raise ImportError(
                f"importing {self.file} does not define {self.name}. Define it at the top level, "
                'outside of `if __name__ == "__main__":`'
            )
        return found

    def _import(self) -> ModuleType:
        try:
            return importlib.import_module(self.module)
        except Exception as error:
            if isinstance(error, ModuleNotFoundError) and f"{self.module}.".startswith(f"{error.name}."):
                return self._run(self.module)  # it was loaded by its path, as gunicorn's configuration is
            if self.importer in ("", self.module):
                raise
            importlib.import_module(self.importer)  # circular imports work only in the program's own order
            return importlib.import_module(self.module)

    def _run(self, name: str, *aliases: str) -> ModuleType:
        module = ModuleType(name)
        module.__file__, module.__package__ = self.file, self.package
        vars(module)[KNOWN_AS] = self.known_as
        sys.modules.update(dict.fromkeys((name, *aliases), module))
        with open(self.file, "rb") as file:
            body = ast.parse(file.read(), self.file).body
        end = next((at for at, one in enumerate(body) if name == SCRIPT and self._is_program(one)), len(body))
        futures = [one for one in body if isinstance(one, ast.ImportFrom) and one.module == "__future__"]

        def run(statements: list[ast.stmt]) -> None:
            exec(compile(ast.Module(statements, []), self.file, "exec"), vars(module))  # noqa: S102 -- the program's own file

        run(body[:end])
        for statement in filter(_only_defines, body[end:]):
            with suppress(NameError):  # it needs the result of a statement that was left out
                run([*futures, statement])
        return module

    def _is_program(self, statement: ast.stmt) -> bool:
        """Whether the script's own work has begun there. `app = create_app()` may start a node, and still only prepares."""
        last = statement.end_lineno or statement.lineno
        reached = statement.lineno - 1 if isinstance(statement, _ASSIGNMENTS) else last
        return 0 < self.running <= last or 0 < self.started <= reached


def _only_defines(statement: ast.stmt) -> bool:
    if isinstance(statement, _ASSIGNMENTS):
        return not any(isinstance(one, ast.Call) for one in ast.walk(statement))
    return isinstance(statement, _DEFINITIONS)


def attribute(module: object, name: str) -> object:
    """What has a qualified name in a module, or None."""
    return reduce(lambda found, part: getattr(found, part, None), name.split("."), module)


def require_result(function: Any, result: object) -> None:
    """In a child: raise `TypeError` if a function has returned work that is still to be done."""
    if isawaitable(result) or isgenerator(result) or isasyncgen(result):
        advice = (
            "A decorator has wrapped this `async def` in a plain `def`. Use one whose wrapper is an `async def`"
            if iscoroutinefunction(unwrap(function, stop=iscoroutinefunction))
            else "Make it `async def`, without `yield`, and likewise the wrapper of each decorator"
        )
        raise TypeError(f"{function.__qualname__} has returned {result!r:.100}, which nothing runs. {advice}")


def end_call() -> None:
    """In a child: release what a call has left behind."""
    database = sys.modules.get("django.db")
    if database is not None and sys.modules["django.conf"].settings.configured:
        database.connections.close_all()  # as Django does after a request
