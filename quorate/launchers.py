"""Recognises the program that has loaded an application, and whether this process of it should run the jobs.

`quorate.start` stands in a module, which is imported by workers, but also by their master, by reloaders and by commands such
as `migrate`. None of these programs has an interface that tells them apart, so this module reads the call stack. It imports
none of them. A process that it does not recognise runs the jobs: a surplus candidate does less harm than none.
"""

import os
import sys
from collections.abc import Callable, Iterator
from itertools import dropwhile
from types import FrameType
from typing import Any

_LOADERS = ("django.apps.registry.populate", "flask.cli.load_app")  # they call `ready` and `create_app`
_GUNICORN_FORK = "gunicorn.arbiter.spawn_worker"
_HELPERS = (
    "multiprocessing.spawn.prepare",
    "multiprocessing.spawn.import_main_path",
    "multiprocessing.pool.worker",
    "concurrent.futures.process._process_worker",
)


def why_no_owner() -> str | None:
    """If this process is loading the application for another purpose than to serve, say what it is."""
    calls = {_name(frame): frame for frame in dropwhile(lambda frame: not _loads(frame), _stack())}

    def within(*prefixes: str) -> bool:
        return any(name.startswith(prefixes) for name in calls)

    unpickles = within("multiprocessing.spawn._main") and not within("multiprocessing.process._bootstrap")
    if unpickles or within(*_HELPERS):
        return "a child process of multiprocessing"
    if within("gunicorn.app.base."):
        return None if _GUNICORN_FORK in calls else "gunicorn's master"
    if within("celery.bin."):
        return "a celery command, or a worker that is not ready"
    if within("django.core.management."):
        return _in_django()
    if within("flask.cli."):
        return _in_flask(calls.get("flask.cli.run_command"))
    return None


def when_serving(callback: Callable[[], None]) -> None:
    """Call back in each gunicorn worker that is forked from this process, and when this process is a Celery worker."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=lambda: _in_gunicorn_worker(callback))
    if signals := sys.modules.get("celery.signals"):
        signals.worker_ready.connect(lambda **_: callback(), weak=False)


def before_abrupt_exit(callback: Callable[[], None]) -> None:
    """Call back when this process ends as a child of Celery's pool, which runs no exit hooks."""
    process = os.getpid()

    def ends(**_: object) -> None:
        if os.getpid() == process:  # forked children inherit the hook
            callback()

    if signals := sys.modules.get("celery.signals"):
        signals.worker_process_shutdown.connect(ends, weak=False)


def _in_gunicorn_worker(callback: Callable[[], None]) -> None:
    """If gunicorn has made this fork, call back when the worker has its user and its signal handlers."""
    forker = next((frame for frame in _stack() if frame.f_globals is not globals()), None)
    if forker is None or _name(forker) != _GUNICORN_FORK:
        return
    settings = forker.f_locals["self"].cfg
    configured = settings.post_worker_init

    def post_worker_init(worker: Any) -> None:
        callback()
        configured(worker)

    settings.set("post_worker_init", post_worker_init)


def _in_django() -> str | None:
    if not "".join(sys.argv[1:2]).startswith("runserver"):
        return "a management command"
    return None if "--noreload" in sys.argv or _reloaded() else "the reloader of runserver"


def _in_flask(run: FrameType | None) -> str | None:
    if run is None:
        return "a flask command"
    reloads = run.f_locals.get("reload")
    if reloads is None:
        reloads = sys.modules["flask.helpers"].get_debug_flag()
    return "the reloader of flask run" if reloads and not _reloaded() else None


def _reloaded() -> bool:
    """Whether the reloader of Django or Werkzeug has started this process."""
    return "true" in (os.environ.get("RUN_MAIN"), os.environ.get("WERKZEUG_RUN_MAIN"))


def _stack() -> Iterator[FrameType]:
    """The calls of this thread, the innermost first."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        caller = frame.f_back  # a generator's frame has none while it is suspended
        yield frame
        frame = caller


def _name(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}"


def _loads(frame: FrameType) -> bool:
    return frame.f_code.co_name == "<module>" or _name(frame) in _LOADERS
