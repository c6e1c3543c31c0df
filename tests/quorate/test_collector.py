"""The garbage collector is tuned while nodes are open, and restored afterwards."""

import gc
import sys
import weakref
from collections.abc import Iterator

import pytest

import quorate
from quorate.core import LinkError
from quorate.core.runtime.collector import COUNT_S, GROWTH_BYTES, RECENT_LIMIT, THRESHOLDS, Collector
from tests.support import run

from .test_node import names

OWN = (701, 11, 9)


@pytest.fixture(autouse=True)
def own_thresholds() -> Iterator[None]:
    before = gc.get_threshold()
    gc.set_threshold(*OWN)
    yield
    gc.set_threshold(*before)


def node(name: str, *, tune_gc: bool = True) -> quorate.Node:
    return quorate.Node(name, cookie="a cookie for tests", preset="local", tune_gc=tune_gc)


def test_the_collector_is_set_from_the_first_node_that_opens_to_the_last_that_closes() -> None:
    async def main() -> None:
        a, b = await names("a", "b")
        async with node(a):
            async with node(b):
                assert gc.get_threshold() == THRESHOLDS
            assert gc.get_threshold() == THRESHOLDS
        assert gc.get_threshold() == OWN

    run(main())


def test_a_node_that_does_not_open_leaves_the_collector_as_it_was() -> None:
    async def main() -> None:
        (a,) = await names("a")
        async with node(a, tune_gc=False):
            with pytest.raises(LinkError):
                await node(a).open()
        assert gc.get_threshold() == OWN

    run(main())


def test_a_program_can_keep_its_own_setting() -> None:
    async def main() -> None:
        a, b = await names("a", "b")
        async with node(a, tune_gc=False):
            assert gc.get_threshold() == OWN
        async with node(b):
            gc.set_threshold(5000, 5, 5)
        assert gc.get_threshold() == (5000, 5, 5)

    run(main())


@pytest.mark.parametrize("pretended", [False, True])
def test_the_collector_of_a_free_threaded_build_is_left_alone(
    monkeypatch: pytest.MonkeyPatch, pretended: bool
) -> None:
    if pretended:
        monkeypatch.setattr("quorate.core.runtime.collector.FREE_THREADED", True)

    def settings() -> object:
        return gc.get_threshold(), gc.get_freeze_count()

    async def main() -> None:
        (a,) = await names("a")
        gc.unfreeze()  # or the count would fall whenever an object of an earlier test is freed
        before = settings()
        async with node(a):
            assert (settings() == before) == (pretended or "t" in sys.abiflags)

    run(main())


def test_a_client_can_keep_the_setting_of_its_program() -> None:
    assert (
        not quorate.connect(["a@127.0.0.1:9101"], cookie="a cookie for tests", tune_gc=False)
        ._make()
        ._settings.tune_gc
    )


class Link:
    """Refers to itself, so only the collector can free it."""

    def __init__(self) -> None:
        self.itself = self


def test_a_cycle_that_has_survived_collections_is_freed_with_what_it_holds() -> None:
    collector = Collector()
    collector.tune()
    try:
        request = Link()
        gone = weakref.ref(request)
        for generation in (0, 1, 2):
            gc.collect(generation)
        del request
        gc.collect()
        assert gone() is None
    finally:
        collector.restore()


@pytest.mark.long
def test_many_old_objects_are_examined_only_when_there_are_many_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.core.runtime.collector.RECENT_LIMIT", 0)
    collector = Collector()
    collector.tune()
    try:
        old = Link()
        gone = weakref.ref(old)
        gc.collect()
        assert gc.get_freeze_count() > 0
        del old
        gc.collect()
        collector.look(0.0)
        assert gone() is not None
        monkeypatch.setattr("sys.getallocatedblocks", lambda: 10**9)
        collector.look(COUNT_S)
        assert gone() is None
        young = Link()
        gone = weakref.ref(young)
        del young
        gc.collect(1)
        assert gone() is None
    finally:
        collector.restore()
    assert gc.get_freeze_count() == 0


@pytest.mark.long
@pytest.mark.parametrize(("processes", "records"), [(300_000, 0), (0, 2_000_000)])
def test_growth_that_processes_and_records_explain_is_no_reason_to_examine_everything(
    monkeypatch: pytest.MonkeyPatch, processes: int, records: int
) -> None:
    counts, blocks = [(0, 0)], [0]
    monkeypatch.setattr("sys.getallocatedblocks", lambda: 1 + blocks[0])
    monkeypatch.setattr("quorate.core.runtime.collector.peak_bytes", lambda: 100 * blocks[0])
    collector, census = Collector(), lambda: counts[0]
    collector.tune(census)
    try:
        gone = weakref.ref(old := Link())
        gc.freeze()
        del old
        counts[0], blocks[0] = (processes, records), 15_000_000
        collector.look(0.0)
        assert gone() is not None
        blocks[0] *= 2
        collector.look(COUNT_S)
        assert gone() is None
    finally:
        collector.restore(census)


def replace_all(objects: list[list[int]]) -> None:
    """Free one object for each new one, so that Python sees no reason to collect."""
    for number in range(len(objects)):
        objects[number] = [number]


def test_objects_that_replace_old_ones_do_not_pile_up_for_one_long_collection() -> None:
    objects = [[number] for number in range(3 * RECENT_LIMIT)]
    collector = Collector()
    collector.tune()
    try:
        replace_all(objects)
        collector.look(0.0)
        assert len(gc.get_objects()) < RECENT_LIMIT
    finally:
        collector.restore()


def test_many_recent_objects_are_examined_only_once() -> None:
    objects = [[number] for number in range(3 * RECENT_LIMIT)]
    collector = Collector()
    collector.tune()
    try:
        replace_all(objects)
        gc.collect(0)
        assert len(gc.get_objects()) < RECENT_LIMIT
    finally:
        collector.restore()


def test_no_other_thread_can_run_while_the_collector_holds_its_objects() -> None:
    """A tuple that another thread is still filling must have one reference only, or that thread gets a `SystemError`."""
    collector, counts = Collector(), set()
    collector.tune()
    young = [None]
    before = sys.getrefcount(young)
    sys.setprofile(lambda *_: counts.add(sys.getrefcount(young)))  # wherever threads may switch after a call
    try:
        collector.look(0.0)
        gc.collect(0)
    finally:
        sys.setprofile(None)
        collector.restore()
    assert counts == {before}


def test_garbage_that_was_not_examined_is_not_set_aside() -> None:
    collector = Collector()
    collector.tune()
    try:
        gc.disable()
        old = [Link() for _ in range(RECENT_LIMIT // 3)]
        gone = weakref.ref(old[0])
        gc.collect()
        del old
        recent = [[number] for number in range(RECENT_LIMIT - 1000)]
        gc.collect(1)
        gc.collect()
        assert recent and gone() is None
    finally:
        gc.enable()
        collector.restore()


@pytest.mark.long
def test_few_large_objects_are_collected_before_they_take_ever_more_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    size_bytes, alive, peak = 10_000, list[weakref.ref[Link]](), [0]
    monkeypatch.setattr("quorate.core.runtime.collector.peak_bytes", lambda: peak[0])
    collector = Collector()
    collector.tune()
    try:
        for step in range(20):
            garbage = [Link() for _ in range(30_000)]
            alive.append(weakref.ref(garbage[0]))
            gc.freeze()
            del garbage
            peak[0] = max(peak[0], sum(30_000 for one in alive if one()) * size_bytes)
            collector.look(step * COUNT_S)
        assert peak[0] < 2 * GROWTH_BYTES
    finally:
        collector.restore()
