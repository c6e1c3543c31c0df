"""Makes and undoes the library's changes to the application's process. `docs/rules-integrations.md` lists them.

A feature makes its changes through a `Patches` when it first needs them, and calls `undo` at its end. What several nodes need
is *shared*: the first one applies it, and the last one undoes it, in whichever threads they run.

`undo` never removes what another library has put in place meanwhile. A wrapper that the other library has wrapped stays, and
only passes calls on. Python cannot remove its hooks for forks and for the exit, so they stay too, and do nothing.
"""

import asyncio
import atexit
import gc
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial, wraps
from typing import Any, Self, cast

Hook = Callable[[], object]
Apply = Callable[["Patches"], None]

_ABSENT: Any = sentinel("_ABSENT")


class ProcessLock:
    """A reentrant lock that is free in a forked child, without a hook."""

    def __init__(self) -> None:
        self._by_process: dict[int, threading.RLock] = {}

    def __call__(self) -> "threading.RLock":
        return self._by_process.setdefault(os.getpid(), threading.RLock())


_lock = ProcessLock()
_SHARED: dict[Apply, tuple["Patches", int]] = {}  # with the number of users


class Patches:
    """The changes that one user has made. As a context manager, it undoes them at the end of the block."""

    def __init__(self) -> None:
        self._undos: list[Hook] = []
        self._wrapped: dict[_Wrapping, Callable[..., Any]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.undo()

    def undo(self) -> None:
        """Undo all changes, the latest first. Afterwards, new ones can be made."""
        with _lock():
            while self._undos:
                self._undos.pop()()
            self._wrapped.clear()

    def on_undo(self, hook: Hook) -> None:
        self._undos.append(hook)

    def share(self, apply: Apply, *, if_applied: bool = False) -> None:
        """Keep the changes that `apply` makes. It is called unless another user keeps them already."""
        with _lock():
            shared, users = _SHARED.get(apply) or (Patches(), 0)
            if not users:
                if if_applied:
                    return
                try:
                    apply(shared)
                except BaseException:
                    shared.undo()
                    raise
            elif not if_applied:
                shared._wrap_again()
            _SHARED[apply] = shared, users + 1
            self.on_undo(partial(_leave, apply))

    def wrap(self, owner: object, name: str, around: Callable[..., Any]) -> None:
        """Call `around(original, *args, **kwargs)` in place of a function. If there is none yet, `original` does nothing."""
        with _lock():
            wrapping = _Wrapping(owner, name, around)
            self._wrapped[wrapping] = around
            self.on_undo(wrapping.end)

    def attach(self, owner: object, name: str, value: object) -> None:
        """Give an object a new attribute."""
        setattr(owner, name, value)
        self.on_undo(partial(delattr, owner, name))

    def set_task_factory(self, loop: asyncio.AbstractEventLoop, factory: Any) -> None:
        self._replace(loop.get_task_factory, loop.set_task_factory, factory)

    def set_thresholds(self, thresholds: tuple[int, ...]) -> None:
        """Those of the garbage collector."""
        self._replace(gc.get_threshold, lambda values: gc.set_threshold(*values), thresholds)

    def set_variable(self, name: str, value: str) -> None:
        """One of the environment."""

        def write(text: str | None) -> None:
            if text is None:
                del os.environ[name]
            else:
                os.environ[name] = text

        self._replace(lambda: os.environ.get(name), write, value)

    def on_collection(self, callback: Callable[[Any, dict[str, int]], object]) -> None:
        gc.callbacks.append(callback)
        self.on_undo(lambda: gc.callbacks.remove(callback) if callback in gc.callbacks else None)

    def on_sigterm(self, handler: Callable[..., object]) -> None:
        """Call it if `sigterm_is_free`. Only the main thread can restore the default: for others, `undo` leaves the handler."""
        signal.signal(signal.SIGTERM, handler)
        self.on_undo(partial(free_sigterm, handler))

    def connect(self, event: Any, receiver: Callable[..., object]) -> None:
        """Receive a signal of Django or Celery."""
        event.connect(receiver, weak=False)
        self.on_undo(partial(event.disconnect, receiver))

    def in_forked_child(self, hook: Hook) -> None:
        at_every_fork(after_in_child=self._until_undone(hook))

    def before_exit(self, hook: Hook) -> None:
        """Call `hook` when the main thread ends. `atexit` is too late, because thread pools refuse work by then.

        They register in the same way when their module is imported, and the last hook runs first.
        """
        cast(Any, threading)._register_atexit(self._until_undone(hook))

    def _wrap_again(self) -> None:
        """The end of an earlier patch, such as a mock, takes our wrapper away with its own."""
        for wrapping in [one for one in self._wrapped if one.is_displaced()]:
            self.wrap(wrapping.owner, wrapping.name, self._wrapped.pop(wrapping))

    def _until_undone(self, hook: Hook) -> Hook:
        hooks = [hook]
        self.on_undo(hooks.clear)
        return lambda: [one() for one in hooks]

    def _replace(self, read: Callable[[], Any], write: Callable[[Any], None], value: object) -> None:
        before = read()
        write(value)
        ours = read()
        self.on_undo(lambda: write(before) if read() == ours else None)


def _leave(apply: Apply) -> None:
    shared, users = _SHARED[apply]
    _SHARED[apply] = shared, users - 1
    if users == 1:
        del _SHARED[apply]
        shared.undo()


class _Wrapping:
    """One wrapper around a function of a class, an instance or a module."""

    def __init__(self, owner: object, name: str, around: Callable[..., Any]) -> None:
        self.owner, self.name = owner, name
        self._around: Callable[..., Any] | None = around
        self._before = vars(owner).get(name, _ABSENT)
        original: Callable[..., Any] = getattr(owner, name, None) or (lambda: None)

        @wraps(original)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            around = self._around
            return original(*args, **kwargs) if around is None else around(original, *args, **kwargs)

        self._wrapper = wrapper
        vars(wrapper)["_quorate_wrapping"] = self
        setattr(owner, name, wrapper)

    def is_displaced(self) -> bool:
        found = getattr(getattr(self.owner, self.name, None), "_quorate_wrapping", None)
        return not isinstance(found, _Wrapping) or found._around is not self._around

    def end(self) -> None:
        """Also removes earlier wrappers that were covered when they ended."""
        self._around = None
        while (top := self._outermost()) is not None and top._around is None:
            if top._before is _ABSENT:
                delattr(self.owner, self.name)
            else:
                setattr(self.owner, self.name, top._before)

    def _outermost(self) -> "_Wrapping | None":
        function = vars(self.owner).get(self.name)
        found = getattr(function, "_quorate_wrapping", None)  # `wraps` copies it to the wrappers of others
        return found if isinstance(found, _Wrapping) and found._wrapper is function else None


def at_every_fork(**hooks: Hook) -> bool:
    """`os.register_at_fork`, for hooks that leave the program alone while no node is open. False if there are no forks."""
    if forks := hasattr(os, "register_at_fork"):
        os.register_at_fork(**hooks)
    return forks


@contextmanager
def attribute_kept(owner: object, name: str) -> Iterator[None]:
    """Undo what another library does to an attribute during the block."""
    before = getattr(owner, name)
    try:
        yield
    finally:
        setattr(owner, name, before)


def after_threads(hook: Hook) -> None:
    """Call `hook` at the exit, when Python has waited for the program's threads."""
    atexit.register(hook)


def at_exit_of_forks(hook: Hook) -> None:
    """Call `hook` when a process exits that was forked from this one. It cannot be undone."""
    parent = os.getpid()
    atexit.register(lambda: None if os.getpid() == parent else hook())


def sigterm_is_free() -> bool:
    """Whether this thread can set a handler for SIGTERM, and would replace none."""
    return _in_main_thread() and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


def free_sigterm(handler: object) -> None:
    """Restore the default action, if `handler` is still set. It takes no lock, so the handler itself may call it."""
    if _in_main_thread() and signal.getsignal(signal.SIGTERM) is handler:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _in_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()
