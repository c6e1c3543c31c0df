"""Keeps Python's garbage collector from blocking the event loop of a large node.

The collector belongs to the application, so its settings stay until the nodes of the process have `MANY` processes and records.
Python examines all objects whenever their number has grown by a quarter. With 100,000 names or singletons, that takes a second or
more, so elections time out and sessions are lost. Almost nothing of that is garbage, because reference counting has freed the rest.

So from then until the last node closes, collections examine only recent objects. When more than a limit of them are in use, they are set aside
(`gc.freeze`). That includes the application's objects, and a reference cycle among them is no longer freed. Two rules bound this
garbage. Both use the *excess*: the growth of the heap that new processes and records do not explain.

1. The limit rises with the excess. Soon the objects of running requests fit under it, and are no longer set aside.
2. All objects are examined when the excess has doubled the heap. While that finds mostly garbage, a quarter is enough.

Objects that pile up in a thread of the application probably belong to a request, and are garbage soon. So the next request gets
*room* for twice as many, and collections become rarer, so that it is not examined again and again. The nodes' threads halve the room.

A small node that is busy or grows causes full collections too, and each takes about 60 ms for the loaded code alone. So at `MANY_STEPS`
or `GROWING`, the objects of that moment are set aside. That happens only once in a process, so the garbage among them cannot grow.

All nodes of a process share `COLLECTOR`. A free-threaded build keeps its own settings. Its collector has no generations, so these
would make it examine all objects again and again.
"""

import gc
import os
import sys
import sysconfig
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from itertools import chain
from math import inf
from operator import countOf
from typing import Any

from quorate.core.runtime.ports import Clock

from .patches import Patches, ProcessLock

if sys.platform != "win32":
    import resource

FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))  # the build, also while its GIL is on
THRESHOLDS = (2_000, 0, 0)
PROCESS_BLOCKS = 60  # the most allocated blocks that a process explains; a small entity takes 25 to 55
RECORD_BLOCKS = 20  # the same for a record; a partition takes about 170, with one process and six records
BLOCK_BYTES = 100  # that each of those blocks explains
MANY = 60_000  # explained blocks, at which the settings are changed
GROWING = 20_000  # the same; Python's next full collection often comes before `MANY`
MANY_STEPS, STEPS_S = 500, 5.0  # calls, messages and turns of processes that make a node busy
RECENT_LIMIT, HIGHEST_LIMIT = 5_000, 40_000  # objects; examining them takes some milliseconds
HIGHEST_ROOM, HIGHEST_THRESHOLD = 250_000, 10_000  # objects
EXCESS_PER_OBJECT = 8  # blocks, that raise the limit by one
COLLECTOR_S, BUSY_S = 0.2, 0.02  # between two calls of `Collector.look`; the same while the process is busy
COUNT_S = 5.0  # between two counts of the allocated blocks, which take longer the more there are
COUNT_OBJECTS = 20_000  # that were set aside, after which the blocks are counted earlier
GROWTH, GROWTH_BYTES = 1_000_000, 100 << 20  # blocks and memory, by which even a small heap may grow
LEAST_GROWTH = 10_000  # blocks, if they have turned out to be large, and mostly garbage

Census = Callable[[], tuple[int, int]]
"""Returns how many processes and pending calls a node has, and how many records in its copies of the store and of the groups.

Each field of a running model counts as two records: its value, and what is kept to find its changes.
"""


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


def _is_frozen(one: object) -> bool:
    """As in `_count`, no bytecode runs while the list of the objects exists.

    The list contains these iterators. Unless they are exhausted, that cycle keeps all the objects alive.
    """
    return not countOf(map(id, chain.from_iterable(map(gc.get_objects, [None]))), id(one))


class Heap:
    """Decides by the size of the heap how many recent objects are too many, and when to examine all objects."""

    def __init__(self, blocks: int, peak_bytes: int, explained: int) -> None:
        self._base = blocks  # in use at the last examination, without `_own`
        self._own = 0  # blocks that came with processes and records, and should go with them
        self._explained = self._most_explained = explained  # now, and since the last examination
        self._other_bytes = peak_bytes - BLOCK_BYTES * explained
        self._excess = 0
        self._growth = inf  # the excess that is allowed because garbage was found
        self.limit = RECENT_LIMIT

    def count(self, blocks: int, peak_bytes: int, explained: int) -> bool:
        """Returns whether to examine all objects."""
        more = explained - self._explained
        self._own += more if more >= 0 else self._own * more // self._explained
        self._explained = explained
        self._most_explained = max(self._most_explained, explained)
        self._excess = self._excess_of(blocks)
        self.limit = max(self.limit, min(RECENT_LIMIT + self._excess // EXCESS_PER_OBJECT, HIGHEST_LIMIT))
        expected_bytes = self._other_bytes + BLOCK_BYTES * self._most_explained
        too_large = peak_bytes - expected_bytes > max(expected_bytes, GROWTH_BYTES)
        return too_large or self._excess > min(self._growth, max(blocks - self._excess, GROWTH))

    def examined(self, blocks: int, peak_bytes: int) -> None:
        """All objects were examined, and these blocks are left."""
        if self._excess > 2 * self._excess_of(blocks):  # mostly garbage; let no more than that pile up again
            self._growth = max(LEAST_GROWTH, min(self._growth, self._excess, blocks // 4))
        else:
            self._growth, self.limit = inf, RECENT_LIMIT
        self._base = blocks - self._own
        self._most_explained = self._explained
        self._other_bytes = peak_bytes - BLOCK_BYTES * self._explained

    def _excess_of(self, blocks: int) -> int:
        """Blocks that are not in use now explain no later growth."""
        self._base = min(self._base, blocks)
        self._own = min(self._own, blocks - self._base)
        return blocks - self._base - self._own


class Collector:
    """Changes how the process collects garbage, from when its nodes are large or busy until the last one closes."""

    def __init__(self) -> None:
        self.applied = False
        self._froze = self._froze_before = False  # for the open nodes, and at any time
        self._nodes: list[Census] = []
        self._lock = ProcessLock()  # nodes may run in several threads
        self._heap: Heap | None = None  # outlasts `_undo`, as garbage may
        self._loads: list[Callable[[], int]] = []
        self._patches = Patches()
        self._thresholds: tuple[int, int, int] = THRESHOLDS
        self._threshold_patches = Patches()
        self._threads: set[int | None] = set()  # of the nodes
        self._room = 0
        self._program_froze = False
        self._recent: list[None] = []  # if this is frozen, the program has done it
        self._count_at = -inf
        self._uncounted = 0  # objects that were set aside since the last count

    def add(self, census: Census) -> None:
        with self._lock():
            self._nodes.append(census)

    def remove(self, census: Census) -> None:
        with self._lock():
            if census in self._nodes:  # not after a fork
                self._nodes.remove(census)
            if self._nodes:
                return
            if self._froze and self._has_program_frozen():  # what is frozen now stays so for ever
                self._examine_all()
            self._patches.undo()

    @contextmanager
    def loading(self, records: Callable[[], int]) -> Generator[None]:
        """Also count these records, which are not yet in any node's copy of the store."""
        self._loads.append(records)
        try:
            yield
        finally:
            self._loads.remove(records)

    def look(self, now: float, *, many_steps: bool = False) -> None:
        """Change the settings if the nodes have become large, and then collect what is due. Nodes call this regularly."""
        if not gc.isenabled() or not gc.get_threshold()[0]:  # the program has turned collections off
            return
        with self._lock():
            if not self.applied:
                if (explained := self._explained()) >= MANY:
                    self._apply(explained)
                elif (many_steps or explained >= GROWING) and not self._froze_before:
                    self._freeze()
            if self.applied and self._heap is not None:
                self._follow_room()
                self._collect(self._heap, now)

    def _explained(self) -> int:
        counts = [census() for census in self._nodes] + [(0, load()) for load in tuple(self._loads)]
        return sum(PROCESS_BLOCKS * some + RECORD_BLOCKS * records for some, records in counts)

    def _apply(self, explained: int) -> None:
        if self._heap is None:
            self._heap = Heap(_blocks(), peak_bytes(), explained)
        self.applied = True
        self._freeze()
        self._room = 0
        self._threads = {threading.get_ident()}
        self._set_thresholds(THRESHOLDS)
        self._patches.on_undo(self._threshold_patches.undo)
        self._patches.on_collection(self._collected)

    def _set_thresholds(self, thresholds: tuple[int, int, int]) -> None:
        self._threshold_patches.undo()
        self._threshold_patches.set_thresholds(thresholds)
        self._thresholds = thresholds

    def _follow_room(self) -> None:
        self._threads.add(threading.get_ident())
        self._threads.update(one.ident for one in threading.enumerate() if one.name.startswith("quorate"))
        young = max(THRESHOLDS[0], min(2 * self._room // 3, HIGHEST_THRESHOLD))
        if young != self._thresholds[0] and gc.get_threshold() == self._thresholds:  # not the program's own
            self._set_thresholds((young, *THRESHOLDS[1:]))

    def _freeze(self) -> None:
        if self._froze:
            self._program_froze = self._has_program_frozen()
        else:
            if self._froze_before:
                gc.collect()  # or the remains of earlier nodes would be set aside
            self._froze = self._froze_before = True
            self._program_froze = gc.get_freeze_count() > 0
            self._patches.on_undo(self._undo)
            self._patches.in_forked_child(self._forget_parent)
        self._set_aside()

    def _forget_parent(self) -> None:
        self._patches.undo()
        self._nodes, self._heap, self._froze_before = [], None, False

    def _undo(self) -> None:
        self.applied = self._froze = False
        if not self._has_program_frozen():  # Python can only unfreeze all objects together
            gc.unfreeze()

    def _collect(self, heap: Heap, now: float) -> None:
        # Python collects only when more objects were created than freed. While new objects replace old ones, as when
        # singletons move, it would let any number pile up for the next collection.
        if (young := _count(0)) > self._thresholds[0]:
            gc.collect(2 if young + _count(1) + _count(2) > max(heap.limit, self._room) else 1)
        if now < self._count_at and self._uncounted < COUNT_OBJECTS:
            return
        self._count_at, self._uncounted = now + COUNT_S, 0
        if heap.count(_blocks(), peak_bytes(), self._explained()):
            self._examine_all()
            heap.examined(_blocks(), peak_bytes())

    def _examine_all(self) -> None:
        self._program_froze = self._has_program_frozen()
        gc.unfreeze()
        gc.collect()
        self._set_aside()

    def _has_program_frozen(self) -> bool:
        return self._program_froze or _is_frozen(self._recent)

    def _set_aside(self) -> None:
        gc.freeze()
        self._recent = []
        gc.collect()  # it finds none, so Python does not wait until there are a quarter more than before

    def _collected(self, phase: str, info: dict[str, Any]) -> None:
        # The survivors of generation 1 move among objects that were not examined, and may be garbage.
        if phase != "stop" or info["generation"] == 1 or self._heap is None:
            return
        if self._uncounted > 3 * COUNT_OBJECTS:  # no node is counting: its loop is blocked
            return
        survivors = _count(min(info["generation"] + 1, 2))  # in the generation to which they move
        if survivors > max(self._heap.limit, self._room):
            own = threading.get_ident() in self._threads
            self._room = self._room // 2 if own else min(2 * survivors, HIGHEST_ROOM)
            self._uncounted += survivors
            self._program_froze = self._has_program_frozen()
            gc.freeze()
            self._recent = []


COLLECTOR = Collector()


class Tuning:
    """One node's use of `COLLECTOR`: from its creation until `stop`, the node is counted, and `look` is called regularly.

    On a free-threaded build, it does nothing.
    """

    def __init__(self, clock: Clock, census: Census, steps: Callable[[], int]) -> None:
        self._clock = clock
        self._census = census
        self._steps = steps
        self._earlier_steps, self._earlier_at = 0, -inf
        self._used_s = -inf
        if not FREE_THREADED:
            COLLECTOR.add(census)
            self._look()

    def stop(self) -> None:
        if not FREE_THREADED:
            self._timer.cancel()
            COLLECTOR.remove(self._census)

    def _look(self) -> None:
        used_s = sum(os.times()[:2])
        busy = used_s - self._used_s > BUSY_S / 4
        if used_s > self._used_s:  # it counts in steps of 10 ms, so an idle process is seldom examined
            self._used_s = used_s
            now, steps = self._clock.monotonic(), self._steps()
            COLLECTOR.look(now, many_steps=steps - self._earlier_steps >= MANY_STEPS)
            if now - self._earlier_at > STEPS_S:
                self._earlier_steps, self._earlier_at = steps, now
        self._timer = self._clock.call_later(
            BUSY_S if busy and COLLECTOR.applied else COLLECTOR_S, self._look
        )
