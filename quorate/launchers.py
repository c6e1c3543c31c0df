"""Recognises the program that has loaded an application, and whether this process of it should run the jobs.

`quorate.start` stands in a module, which is imported by workers, but also by their master, by reloaders and by commands such
as `migrate`. None of these programs has an interface that tells them apart, so this module reads the call stack. It imports
none of them. With `quorate.start`, an unknown program runs the jobs: a surplus candidate does less harm than none.
"""

import asyncio
import os
import re
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from itertools import dropwhile
from types import FrameType
from typing import Any

from quorate.core import ConfigError
from quorate.core.host.green import green_threads
from quorate.core.host.loop_monitor import frames_of
from quorate.core.host.patches import Patches
from quorate.core.host.untold_forks import has_lost_threads

_LOADERS = ("django.apps.registry.populate", "flask.cli.load_app")  # they call `ready` and `create_app`
_GUNICORN_FORK = "gunicorn.arbiter.spawn_worker"
_UWSGI_GRACEFUL = "unix_signal:15 gracefully_kill_them_all"
_UWSGI_IGNORING = (
    "unix_signal:15 getpid"  # uWSGI takes any C function as a handler, and this one does nothing
)
_HELPERS = (
    "multiprocessing.spawn.prepare",
    "multiprocessing.spawn.import_main_path",
    "multiprocessing.pool.worker",
    "concurrent.futures.process._process_worker",
)
_SERVERS = (
    "django.core.wsgi.",
    "django.core.asgi.",
    "django.core.management.",  # `why_no_owner` leaves only runserver
    "daphne.",
    "granian.",
    "gunicorn.",
    "hypercorn.",
    "uvicorn.",
    "waitress.",
)
_TEST_RUNNERS = ("_pytest.", "unittest.main.", "unittest.suite.", "unittest.case.", "django.test.runner.")
_TEST_MODULE = re.compile(r"conftest|tests?|tests?_.*|.*_tests?")


def why_no_owner() -> str | None:
    """If this process is loading the application for another purpose than to serve, say what it is."""
    calls = {_name(frame): frame for frame in dropwhile(lambda frame: not _loads(frame), _stack())}

    def within(*prefixes: str) -> bool:
        return any(name.startswith(prefixes) for name in calls)

    unpickles = within("multiprocessing.spawn._main") and not within("multiprocessing.process._bootstrap")
    if unpickles or within(*_HELPERS):
        return "a child process of multiprocessing"
    if (uwsgi := _uwsgi()) and not uwsgi.worker_id():
        return "no worker of uWSGI"
    if within("gunicorn.app.base."):
        return None if _GUNICORN_FORK in calls else "gunicorn's master"
    if within("celery.bin."):
        return "a celery command, or a worker that is not ready"
    if within("django.core.management."):
        return _in_django()
    if within("flask.cli."):
        return _in_flask(calls.get("flask.cli.run_command"))
    return None


def is_server() -> bool:
    """Whether a web server is loading the application, provided that `why_no_owner` has no objection."""
    return under_uwsgi() or _called_by(*_SERVERS)


def will_serve() -> bool:
    """Whether `when_serving` is going to call back."""
    return (
        under_uwsgi()
        or _called_by("gunicorn.app.base.")
        or (_called_by("celery.bin.") and "worker" in sys.argv)
    )


def is_uwsgi_worker() -> bool:
    return (uwsgi := _uwsgi()) is not None and uwsgi.worker_id() > 0


def under_uwsgi() -> bool:
    """uWSGI forks, and handles SIGTERM, without telling Python."""
    return _uwsgi() is not None


def require_real_threads() -> None:
    """Raise `ConfigError` under gevent or eventlet."""
    if library := green_threads():
        raise ConfigError(
            f"a node needs real threads, but {library} has patched this process, so nothing was done. Use threads instead, as "
            "with `gunicorn -k gthread` or `celery worker -P threads`. If this process makes no calls, you can also pass "
            'owns=False (in Django, QUORATE = {"owns": False}), and run the jobs in a process of their own'
        )


def require_safe_threads() -> None:
    """Raise `ConfigError` if uWSGI would not run a node's threads, or is yet to fork this process."""
    if (uwsgi := _uwsgi()) is None:
        return
    if not uwsgi.has_threads:
        raise ConfigError(
            "a node needs threads, which this uWSGI does not run. Set its option enable-threads"
        )
    if not uwsgi.worker_id() and not uwsgi.mule_id() and not getattr(uwsgi, "i_am_the_spooler", bool)():
        raise ConfigError(
            "the node is used while uWSGI loads the application, and its threads would crash the workers, so nothing was sent. "
            "Use it only in requests, or set uWSGI's option lazy-apps"
        )


def require_handover(unsaved: Sequence[str] = ()) -> None:
    """Raise `ConfigError` if SIGTERM would end a busy worker of uWSGI without a handover. uWSGI calls no exit hook in such a worker.

    `unsaved` names the classes that reply before they are saved. Their worker must also outlast a SIGTERM of its own, as systemd sends.
    """
    if (uwsgi := _uwsgi()) is None:
        return
    hooks = {"hook-master-start": _UWSGI_GRACEFUL} | ({"hook-accepting": _UWSGI_IGNORING} if unsaved else {})
    lines = [] if uwsgi.masterpid() else ["master = true"]
    lines += [f"{name} = {hook}" for name, hook in hooks.items() if hook not in repr(uwsgi.opt.get(name))]
    if lines:
        loss = f", and lose the unsaved changes of {', '.join(unsaved)}" if unsaved else ""
        raise ConfigError(
            f"at SIGTERM, uWSGI would end a busy worker without a handover{loss}, so no objects run here. Add "
            f"{' and '.join(f'`{one}`' for one in lines)} to the end of uWSGI's options. If this process only makes calls, pass "
            'owns=False instead (in Django, QUORATE = {"owns": False})'
        )


def warn_of_lost_threads() -> None:
    """Warn, once in each process, if uWSGI has forked it beside other threads, and has not told Python.

    Python notes a wait for a lock on the stack of the waiting thread. New threads reuse that stack, and other locks then
    follow the note into garbage. This is no refusal, because threads that only sleep or read leave no such note.
    """
    if under_uwsgi():
        _warn_of_lost_threads(os.getpid())


@cache
def _warn_of_lost_threads(process: int) -> None:
    if has_lost_threads():
        _warn_in_uwsgi(
            "uWSGI has forked this process while other threads ran, and has not told Python. If one of them waited for a "
            f"lock, an event or a queue, Python can crash process {process} at any time. Start them after the fork, as uWSGI's "
            "option lazy-apps does for an application. If you run no mules, the option py-call-uwsgi-fork-hooks works too"
        )


def _warn_in_uwsgi(text: str) -> None:
    """Not through `logging`: a lost thread may hold the lock of a handler, or be the reader of its queue."""
    _uwsgi().log(f"quorate: WARNING: {text}")


def runs_django_tests() -> bool:
    """Whether this process runs the tests of a Django project, or is loading the project for them."""
    if has_test_environment():
        return True
    conf = sys.modules.get("django.conf")
    if (
        not getattr(getattr(conf, "settings", None), "configured", False)
        and "DJANGO_SETTINGS_MODULE" not in os.environ
    ):
        return False
    if sys.argv[1:2] in (["test"], ["testserver"]) and _called_by("django.core.management."):
        return True
    frames = [*_stack(), *frames_of(threading.main_thread().ident or 0)]
    return any(_name(frame).startswith(_TEST_RUNNERS) for frame in frames) and find_spec("django") is not None


def has_test_environment() -> bool:
    """Whether Django's `setup_test_environment` is in effect, as under any test runner. Cheap enough for each call."""
    utils = sys.modules.get("django.test.utils")
    return utils is not None and hasattr(getattr(utils, "_TestState", None), "saved_data")


def is_test_code(frame: FrameType) -> bool:
    """Whether this is a frame of a test or a fixture, judged by the name of its module."""
    return _TEST_MODULE.fullmatch(str(frame.f_globals.get("__name__")).rpartition(".")[2]) is not None


def when_serving(patches: Patches, callback: Callable[[], None]) -> None:
    """Call back in each worker that gunicorn or uWSGI forks from this process, and when this process is a Celery worker."""
    if (uwsgi := _uwsgi()) and not uwsgi.worker_id():
        _in_uwsgi_worker(patches, uwsgi, callback)
    patches.in_forked_child(lambda: _in_gunicorn_worker(callback))
    if signals := sys.modules.get("celery.signals"):
        patches.connect(signals.worker_ready, lambda **_: callback())


def before_abrupt_exit(patches: Patches, callback: Callable[[], None]) -> None:
    """Call back when this process ends as a child of Celery's pool, or as a worker of uvicorn or uWSGI. They may run no exit hooks."""
    process = os.getpid()

    def ends(**_: object) -> None:
        if os.getpid() == process:  # forked children inherit the hook
            callback()

    if signals := sys.modules.get("celery.signals"):
        patches.connect(signals.worker_process_shutdown, ends)
    if uwsgi := _uwsgi():
        patches.wrap(uwsgi, "atexit", lambda its_own: _in_turn(its_own, ends))
    for frame in _stack():
        if _name(frame) == "uvicorn.server.serve":
            _after_uvicorn(patches, frame.f_locals["self"], ends)


def _after_uvicorn(patches: Patches, server: Any, callback: Callable[[], None]) -> None:
    async def shutdown(its_own: Callable[..., Any], *args: object, **kwargs: object) -> None:
        try:
            await its_own(*args, **kwargs)
        finally:
            await asyncio.to_thread(callback)

    patches.wrap(server, "shutdown", shutdown)


def _uwsgi() -> Any:
    """The module that uWSGI puts into its interpreter, or None."""
    module = sys.modules.get("uwsgi")
    return module if hasattr(module, "worker_id") else None


def _in_uwsgi_worker(patches: Patches, uwsgi: Any, callback: Callable[[], None]) -> None:
    """uWSGI has one hook, and calls none of Python's. Importing `uwsgidecorators` replaces the hook, so that comes first."""
    before = getattr(uwsgi, "post_fork_hook", None)
    if uwsgi.masterpid() and "uwsgidecorators" not in sys.modules and find_spec("uwsgidecorators"):
        spooler = getattr(uwsgi, "spooler", None)
        chain = import_module("uwsgidecorators").postfork_chain
        chain.extend(filter(None, [before]))
        uwsgi.spooler = spooler or uwsgi.spooler

    def after_fork(its_own: Callable[[], None]) -> None:
        if not uwsgi.worker_id():
            its_own()
            return
        warn_of_lost_threads()  # before the application's hooks start threads
        _in_turn(its_own, callback)

    patches.wrap(uwsgi, "post_fork_hook", after_fork)


def _in_turn(first: Callable[[], None], second: Callable[[], None]) -> None:
    try:
        first()
    finally:
        second()


def _in_gunicorn_worker(callback: Callable[[], None]) -> None:
    """If gunicorn has made this fork, call back when the worker has its user and its signal handlers."""
    own = (__name__, Patches.__module__)
    forker = next((frame for frame in _stack() if frame.f_globals.get("__name__") not in own), None)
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


def _called_by(*prefixes: str) -> bool:
    return any(_name(frame).startswith(prefixes) for frame in _stack())


def _name(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}"


def _loads(frame: FrameType) -> bool:
    return frame.f_code.co_name == "<module>" or _name(frame) in _LOADERS
