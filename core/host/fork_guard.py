"""Separates a forked child process from its parent's nodes: from their sockets and locks, and from the loop's signals."""

import os
import signal
import threading
from collections.abc import Callable, Iterable

from .lifelines import PROOFS, suspend_proofs
from .patches import Patches, at_every_fork

_LOOP_PACKAGES = ("asyncio", "uvloop", "quorate")  # their signal handlers act through the parent's event loop


class ForkGuard:
    """What a forked child must not keep: its parent's sockets and directory locks, and the signal handling of its loop.

    The operating system frees a port, a connection or a lock only when the last process has closed it. Without this
    guard, a `multiprocessing` worker that outlives its node would prevent the node from restarting, and its peers from
    noticing that it is down. A SIGTERM for the worker would not end it, and would reach the parent's loop through the
    shared wake-up descriptor. Handlers that the program has set with `signal.signal` are kept.

    Python's fork hook is global and cannot be removed, so there is one guard per process. It does nothing while it has
    neither a user nor an open descriptor.
    """

    def __init__(self) -> None:
        self._held: dict[int, tuple[int, int]] = {}  # `_file_of` each descriptor, since numbers are reused
        self._masks: dict[int, Iterable[int]] = {}  # of the threads that are forking, from before the fork
        self._resumes: dict[int, Callable[[], object]] = {}  # of the same threads
        self._registered = False
        self._users: set[Patches] = set()
        self.in_child: set[Callable[[], object]] = set()
        """Called in a child when it has let go of the descriptors."""

    def install(self, patches: Patches) -> None:
        """Guard the forks of this process until `patches` is undone."""
        self._register()
        self._users.add(patches)
        patches.on_undo(lambda: self._users.discard(patches))

    def add(self, fd: int) -> None:
        """Keep a descriptor from forked children."""
        self._register()
        known = _file_of(fd) if self._registered else None
        if known is not None:
            self._held[fd] = known

    def _register(self) -> None:
        if not self._registered:
            self._registered = True  # for other threads
            self._registered = at_every_fork(
                before=self._before,
                after_in_parent=self._after,
                after_in_child=self._separate,
            )

    def _is_needed(self) -> bool:
        return bool(self._users) or any(_file_of(fd) == known for fd, known in self._held.copy().items())

    def _before(self) -> None:
        """A signal may reach the child before its handlers are reset. It has to wait until then."""
        if self._is_needed():
            self._masks[threading.get_ident()] = signal.pthread_sigmask(
                signal.SIG_BLOCK, signal.valid_signals()
            )
            self._resumes[threading.get_ident()] = suspend_proofs()

    def _after(self) -> None:
        if resume := self._resumes.pop(threading.get_ident(), None):
            resume()
        mask = self._masks.pop(threading.get_ident(), None)
        if mask is not None:  # None: the guard was not needed when this fork began
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _separate(self) -> None:
        PROOFS.clear()
        try:
            if self._is_needed():
                _reset_signals()
                self._let_go()
                while self.in_child:
                    self.in_child.pop()()
        finally:
            self._after()

    def _let_go(self) -> None:
        """Redirect the descriptors to the null device. Objects in the child still close their numbers."""
        nothing = os.open(os.devnull, os.O_RDWR)
        for fd, known in self._held.items():
            if _file_of(fd) == known:
                os.dup2(nothing, fd, inheritable=False)
        os.close(nothing)


def _reset_signals() -> None:
    """Remove the wake-up descriptor, and the handlers that need the parent's event loop."""
    signal.set_wakeup_fd(-1)
    for number in signal.valid_signals():
        handler = signal.getsignal(number)
        function = getattr(handler, "func", handler)  # of a `partial`
        module = getattr(function, "__module__", None) or ""
        if module.partition(".")[0] in _LOOP_PACKAGES:
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)


def _file_of(fd: int) -> tuple[int, int] | None:
    """Device and inode. None for a closed descriptor, and for sockets on systems that do not number them (macOS)."""
    try:
        stat = os.fstat(fd)
    except OSError:
        return None
    return (stat.st_dev, stat.st_ino) if stat.st_ino else None


FORK_GUARD = ForkGuard()
