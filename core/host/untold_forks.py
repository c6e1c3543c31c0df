"""Notices a fork that Python was not told of, as uWSGI makes it. The interpreter then still lists the parent's threads.

New threads reuse the stacks of those lost threads. So reading a lost thread's frames can crash the process, and so can its
`join`, `is_alive` and `repr`.
"""

import os
import threading

from .patches import at_every_fork


def has_lost_threads() -> bool:
    """Whether Python lists a thread that the process does not have. Only Linux tells.

    Ask before threads start: one that gets the `ident` of a lost thread takes its place in the list.
    """
    if not _exists(threading.get_native_id()):
        return False
    absent = {
        thread
        for thread in threading.enumerate()
        if thread is not threading.main_thread()  # it has made the fork, and keeps its former id
        and type(thread).__name__ != "_DummyThread"  # Python can miss its end
        and thread.native_id is not None
        and not _exists(thread.native_id)
    }
    return not absent.isdisjoint(threading.enumerate())  # without those that have ended meanwhile


def _exists(native_id: int) -> bool:
    return os.path.exists(f"/proc/self/task/{native_id}")


class _Forks:
    def __init__(self) -> None:
        # The fork may have come before this import.
        self._process = None if has_lost_threads() else os.getpid()
        at_every_fork(after_in_child=self._told)

    def _told(self) -> None:
        self._process = os.getpid()

    def untold(self) -> bool:
        return self._process != os.getpid()


FORKS = _Forks()
