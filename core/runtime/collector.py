"""Tunes Python's garbage collector, so that it does not block the event loop while nodes are running.

By default, Python examines all objects whenever their number has grown by a quarter. With 100,000 names or singletons,
that blocks the event loop for a second or more, so elections time out and sessions are lost. Almost nothing of that is
garbage, because reference counting has freed the rest.

While a node is open, automatic collections examine only recent objects, which takes some milliseconds. When more than
`RECENT_LIMIT` of them are in use, these are set aside (`gc.freeze`). All objects are examined only when there are many more
of them than the last time, or the process needs much more memory. Until then, a reference cycle that was set aside keeps its memory, files and sockets.

Growth does not count as far as new processes and records explain it. Examining a million of them would take longer than
a lease, and find nothing.

The settings apply to the whole process, so all its nodes share `COLLECTOR`. The first node to open sets them, and the
last one to close restores the previous values.

A free-threaded build keeps its own settings. Its collector has no generations, so these would make it examine all objects
again and again.
"""

import gc
import os
import sys
import sysconfig
from collections.abc import Callable
from math import inf
from typing import Any

from .ports import Clock

if sys.platform != "win32":
    import resource

FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))  # the build, also while its GIL is on
THRESHOLDS = (2_000, 0, 0)
RECENT_LIMIT = 5_000  # objects; examining them takes some milliseconds
COLLECTOR_S, BUSY_S = 0.2, 0.02  # between two calls of `Collector.look`; the same while the process is busy
COUNT_S = 5.0  # between two counts of the allocated blocks, which take longer the more there are
GROWTH = 6_000_000  # allocated blocks; about half a gigabyte
LEAST_GROWTH = 200_000  # the same, if they have turned out to be large, and mostly garbage
GROWTH_BYTES = 1 << 30  # of the memory in use, because few blocks may be large
PROCESS_BLOCKS = 60  # that a process explains; an entity with a small state takes about 25
RECORD_BLOCKS = 10  # that a record of the store explains
BLOCK_BYTES = 100  # that each of those blocks explains

Census = Callable[[], tuple[int, int]]
"""Returns how many processes a node has, and how many records in its copies of the store and of the groups."""


def peak_bytes() -> int:
    """The most memory that this process has had at any time; 0 if that is not known."""
    if sys.platform == "win32":
        return 0
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def _blocks() -> int:
    """The number of allocated blocks. With `PYTHONMALLOC=malloc`, they are not counted, so that of old objects."""
    return sys.getallocatedblocks() or gc.get_freeze_count()


def _count(generation: int) -> int:
    """The number of objects in a generation.

    No bytecode runs while their list exists, so no other thread does. A thread that is filling a tuple would get a `SystemError`
    if the list referred to that tuple too.
    """
    return sum(map(len, map(gc.get_objects, [generation])))


def _nothing() -> tuple[int, int]:
    return 0, 0


class Collector:
    """Changes how the process collects garbage while at least one node needs that."""

    def __init__(self) -> None:
        self._nodes: list[Census] = []
        self._before = gc.get_threshold()
        self._blocks = 0  # after all objects were last examined
        self._growth = 0  # in blocks, after which they are examined again
        self._peak_bytes = 0
        self._explained = 0  # blocks, after all objects were last examined
        self._most_explained = 0  # since then
        self._count_at = -inf

    def tune(self, census: Census = _nothing) -> None:
        """Change the settings. Each node calls this when it opens."""
        self._nodes.append(census)
        if len(self._nodes) == 1:
            self._before = gc.get_threshold()
            gc.set_threshold(*THRESHOLDS)
            gc.callbacks.append(self._collected)
            self._set_aside()

    def restore(self, census: Census = _nothing) -> None:
        """Restore the settings. Each node that called `tune` calls this when it has closed."""
        self._nodes.remove(census)
        if not self._nodes:
            gc.callbacks.remove(self._collected)
            gc.unfreeze()
            if gc.get_threshold() == THRESHOLDS:  # unless the program has changed them
                gc.set_threshold(*self._before)

    def look(self, now: float) -> None:
        """Examine the recent objects if there are many, and all if there are many more than the last time.

        Nodes call this regularly. Python itself collects only when more objects were created than freed. While new objects
        replace old ones, as when singletons move, it would let any number pile up for the next collection.
        """
        if gc.isenabled() and _count(0) > THRESHOLDS[0]:
            gc.collect()
        if now < self._count_at:
            return
        self._count_at = now + COUNT_S
        explained = self._explain()
        self._most_explained = max(self._most_explained, explained)
        before = self._blocks + max(0, explained - self._explained)
        before_bytes = self._peak_bytes + BLOCK_BYTES * (self._most_explained - self._explained)
        grown = _blocks() - before
        if grown > self._growth or peak_bytes() > before_bytes + max(self._peak_bytes, GROWTH_BYTES):
            growth = max(LEAST_GROWTH, min(grown, self._growth))
            gc.unfreeze()
            gc.collect()
            self._set_aside()
            mostly_garbage = grown > 2 * max(0, self._blocks - before)
            if mostly_garbage:  # let no more than that pile up again
                self._growth = growth

    def _explain(self) -> int:
        """The number of blocks that the processes and records of all nodes explain."""
        counts = [census() for census in self._nodes]
        return sum(PROCESS_BLOCKS * processes + RECORD_BLOCKS * records for processes, records in counts)

    def _set_aside(self) -> None:
        gc.freeze()
        gc.collect()  # it finds none, so Python does not wait until there are a quarter more than before
        self._blocks, self._peak_bytes = _blocks(), peak_bytes()
        self._explained = self._most_explained = self._explain()
        self._growth = max(self._blocks, GROWTH)

    def _collected(self, phase: str, info: dict[str, Any]) -> None:
        # The survivors of generation 1 move among objects that were not examined, and may be garbage.
        if phase != "stop" or info["generation"] == 1:
            return
        survivors = min(info["generation"] + 1, 2)  # the generation to which they move
        if _count(survivors) > RECENT_LIMIT:
            gc.freeze()


COLLECTOR = Collector()


class Tuning:
    """One node's use of `COLLECTOR`: from its creation until `stop`, the settings are changed, and `look` is called regularly.

    On a free-threaded build, it does nothing.
    """

    def __init__(self, clock: Clock, census: Census) -> None:
        self._clock = clock
        self._census = census
        self._used_s = -inf
        if not FREE_THREADED:
            COLLECTOR.tune(census)
            self._look()

    def stop(self) -> None:
        if not FREE_THREADED:
            self._timer.cancel()
            COLLECTOR.restore(self._census)

    def _look(self) -> None:
        used_s = sum(os.times()[:2])
        busy = used_s - self._used_s > BUSY_S / 4
        if used_s > self._used_s:  # it counts in steps of 10 ms, so an idle process is seldom examined
            self._used_s = used_s
            COLLECTOR.look(self._clock.monotonic())
        self._timer = self._clock.call_later(BUSY_S if busy else COLLECTOR_S, self._look)
