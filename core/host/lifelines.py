"""What makes a proof of the death of this process cover the processes that act for it.

Whoever has that proof takes the node's singletons over immediately. There are two kinds:

* `LIFELINES` are the file descriptors whose closing is the proof, such as that of a file lock. Each guard inherits all of them,
  also those of other nodes in this process. So a node that closes has to unlock its own explicitly.
* The watchdog's proof is that it has another parent. It then waits until no guard is on the `ROLL`.

*Outside work* has no guard, and may outlive this process: an owner's command, an owner's call on a pool, and a fork with its
copy of the lease. It suspends the proofs of the lock files, so that the others wait for the lease.
"""

import os
import sys
import tempfile
from collections.abc import Callable

if sys.platform != "win32":
    import fcntl

LIFELINES: set[int] = set()
PROOFS: set[Callable[[Callable[[], bool]], Callable[[], object]]] = set()
"""For each lock file of this process, its part of `suspend_proofs`."""


def suspend_proofs(runs: Callable[[], bool] | None = None) -> Callable[[], object]:
    """Call this in any thread, before outside work begins. It lasts until the result is called, or `runs()` is false."""
    ends = [suspend(runs or (lambda: True)) for suspend in tuple(PROOFS)]
    return lambda: [end() for end in ends]


class Roll:
    """A file without a name, on which each guard of this process holds a shared record lock. No fork inherits such a lock."""

    def __init__(self) -> None:
        self._fds: dict[int, int] = {}  # by process, since a forked one needs its own

    def fd(self) -> int:
        """-1 if this process has never had a watchdog."""
        return self._fds.get(os.getpid(), -1)

    def open(self) -> int:
        """The file stays open, because a watchdog that is started later has to wait for the same guards. Raises `OSError`."""
        if self.fd() < 0:
            fd = _nameless_file()
            if self._fds.setdefault(os.getpid(), fd) != fd:  # another thread was faster
                os.close(fd)
        return self.fd()

    @staticmethod
    def is_empty(fd: int) -> bool:
        """Once this has returned True, no further guard can sign while the calling process lives."""
        try:
            fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            return False
        return True


def _nameless_file() -> int:
    if sys.platform == "linux" and hasattr(os, "memfd_create"):  # a container may have no writable directory
        return os.memfd_create("quorate-guards")
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


ROLL = Roll()
