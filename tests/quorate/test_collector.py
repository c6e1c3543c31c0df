"""The garbage collector is left alone while nodes are small, tuned when they are large, and restored afterwards."""

import asyncio
import gc
import os
import sys
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import quorate
from quorate.consensus import KeyValue
from quorate.consensus.engines.client.applier import restore
from quorate.consensus.state.keyspace import KeySpace
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.state.snapshot import StateSnapshot
from quorate.core import LinkError
from quorate.core.host.collector import (
    COLLECTOR,
    COUNT_S,
    GROWTH_BYTES,
    HIGHEST_LIMIT,
    HIGHEST_THRESHOLD,
    MANY,
    RECENT_LIMIT,
    RECORD_BLOCKS,
    THRESHOLDS,
    Collector,
    Heap,
)
from tests.support import run

from .test_node import names

OWN = (701, 11, 9)


@pytest.fixture(autouse=True)
def own_thresholds() -> Iterator[None]:
    before = gc.get_threshold()
    gc.set_threshold(*OWN)
    gc.unfreeze()
    yield
    gc.unfreeze()
    gc.set_threshold(*before)


@pytest.fixture
def all_nodes_are_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.core.host.collector.MANY", 0)
    monkeypatch.setattr("quorate.core.host.collector.COLLECTOR", Collector())


def large() -> tuple[int, int]:
    return 30_000, 0


def tuned() -> Collector:
    collector = Collector()
    collector.add(large)
    collector.look(-COUNT_S)
    return collector


def settings() -> object:
    return gc.get_threshold(), gc.get_freeze_count() > 1000


def node(name: str, *, tune_gc: bool = True) -> quorate.Node:
    return quorate.Node(name, cookie="a cookie for tests", preset="local", tune_gc=tune_gc)


@pytest.mark.usefixtures("all_nodes_are_large")
def test_the_collector_is_set_from_the_first_node_that_opens_to_the_last_that_closes() -> None:
    async def main() -> None:
        a, b = await names("a", "b")
        async with node(a):
            async with node(b):
                assert gc.get_threshold() == THRESHOLDS
            assert gc.get_threshold() == THRESHOLDS
        assert gc.get_threshold() == OWN

    run(main())


@pytest.mark.usefixtures("all_nodes_are_large")
def test_a_node_that_does_not_open_leaves_the_collector_as_it_was() -> None:
    async def main() -> None:
        (a,) = await names("a")
        async with node(a, tune_gc=False):
            with pytest.raises(LinkError):
                await node(a).open()
        assert gc.get_threshold() == OWN

    run(main())


@pytest.mark.usefixtures("all_nodes_are_large")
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
@pytest.mark.usefixtures("all_nodes_are_large")
def test_the_collector_of_a_free_threaded_build_is_left_alone(
    monkeypatch: pytest.MonkeyPatch, pretended: bool
) -> None:
    if pretended:
        monkeypatch.setattr("quorate.core.host.collector.FREE_THREADED", True)

    async def main() -> None:
        (a,) = await names("a")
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
    collector = tuned()
    try:
        request = Link()
        gone = weakref.ref(request)
        for generation in (0, 1, 2):
            gc.collect(generation)
        del request
        gc.collect()
        assert gone() is None
    finally:
        collector.remove(large)


@pytest.mark.long
def test_many_old_objects_are_examined_only_when_there_are_many_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.core.host.collector.RECENT_LIMIT", 0)
    monkeypatch.setattr("quorate.core.host.collector.HIGHEST_LIMIT", 0)
    collector = tuned()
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
        collector.remove(large)
    assert gc.get_freeze_count() == 0


def test_growth_that_processes_and_records_explain_is_no_reason_to_examine_everything() -> None:
    heap = Heap(400_000, 0, MANY)
    assert not heap.count(15_000_000, 1_500_000_000, 18_000_000)
    assert not heap.count(7_700_000, 1_500_000_000, 9_000_000)
    assert heap.limit < 2 * RECENT_LIMIT
    assert heap.count(16_000_000, 1_500_000_000, 9_000_000)


def test_processes_that_end_and_free_nothing_are_a_reason_to_examine_everything() -> None:
    heap = Heap(400_000, 0, MANY)
    assert not heap.count(3_000_000, 0, 6_000_000)
    assert heap.count(3_000_000, 0, MANY)


def test_once_garbage_was_found_it_stays_a_quarter_of_the_heap() -> None:
    heap = Heap(2_000_000, 0, MANY)
    assert heap.count(4_100_000, 0, MANY)
    heap.examined(2_000_000, 0)
    assert not heap.count(2_400_000, 0, MANY)
    assert heap.count(2_600_000, 0, MANY)
    heap.examined(2_600_000, 0)  # this time, it was all in use
    assert not heap.count(5_000_000, 0, MANY)


def replace_all(objects: list[list[int]]) -> None:
    """Free one object for each new one, so that Python sees no reason to collect."""
    for number in range(len(objects)):
        objects[number] = [number]


def test_objects_that_replace_old_ones_do_not_pile_up_for_one_long_collection() -> None:
    objects = [[number] for number in range(3 * RECENT_LIMIT)]
    collector = tuned()
    try:
        replace_all(objects)
        collector.look(0.0)
        assert len(gc.get_objects()) < RECENT_LIMIT
    finally:
        collector.remove(large)


def test_many_recent_objects_are_examined_only_once() -> None:
    objects = [[number] for number in range(3 * RECENT_LIMIT)]
    collector = tuned()
    try:
        replace_all(objects)
        gc.collect(0)
        assert len(gc.get_objects()) < RECENT_LIMIT
    finally:
        collector.remove(large)


def test_no_other_thread_can_run_while_the_collector_holds_its_objects() -> None:
    """A tuple that another thread is still filling must have one reference only, or that thread gets a `SystemError`."""
    collector, counts = tuned(), set()
    young = [None]
    before = sys.getrefcount(young)
    sys.setprofile(lambda *_: counts.add(sys.getrefcount(young)))  # wherever threads may switch after a call
    try:
        collector.look(0.0)
        gc.collect(0)
    finally:
        sys.setprofile(None)
        collector.remove(large)
    assert counts == {before}


def test_garbage_that_was_not_examined_is_not_set_aside() -> None:
    collector = tuned()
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
        collector.remove(large)


def test_few_large_objects_are_collected_before_they_take_ever_more_memory() -> None:
    heap, garbage, peak_bytes = Heap(400_000, 0, MANY), 0, 0
    for _ in range(1000):
        garbage += 1000
        peak_bytes = max(peak_bytes, 10_000 * garbage)
        if heap.count(400_000 + garbage, peak_bytes, MANY):
            garbage = 0
            heap.examined(400_000, peak_bytes)
    assert peak_bytes < 2 * GROWTH_BYTES


@pytest.mark.long
def test_requests_soon_leave_no_more_garbage_in_a_large_node() -> None:
    collector, requests = tuned(), list[weakref.ref[Link]]()
    try:
        for _ in range(60):
            rows = [Link() for _ in range(2 * RECENT_LIMIT)]
            requests.append(weakref.ref(rows[0]))
            del rows
            collector.look(0.0)
        gc.collect()
        assert not any(one() for one in requests[40:])
    finally:
        collector.remove(large)


@pytest.mark.long
def test_large_requests_in_threads_get_room_until_the_node_grows() -> None:
    def request() -> weakref.ref[Link]:
        rows = [Link() for _ in range(2 * HIGHEST_LIMIT)]
        return weakref.ref(rows[0])

    collector, requests, kept = tuned(), list[weakref.ref[Link]](), list[object]()
    try:
        with ThreadPoolExecutor(1) as thread:
            for _ in range(6):
                requests.append(thread.submit(request).result())
                collector.look(0.0)
        gc.collect()
        assert not any(one() for one in requests[4:])
        assert gc.get_threshold()[0] == HIGHEST_THRESHOLD
        while gc.get_threshold() != THRESHOLDS:
            assert len(kept) < 50
            kept.append([list[int]() for _ in range(HIGHEST_LIMIT)])
            gc.collect()
            collector.look(0.0)
    finally:
        collector.remove(large)
    assert settings() == (OWN, False)


@pytest.mark.parametrize("early", [True, False])
def test_what_the_program_has_frozen_stays_frozen(early: bool) -> None:
    if early:
        gc.freeze()
    collector = tuned()
    if not early:
        gc.freeze()
    more = [Link() for _ in range(3 * RECENT_LIMIT)]
    collector.remove(large)
    assert more and settings() == (OWN, True)


def test_no_garbage_stays_frozen_with_the_objects_of_the_program() -> None:
    gc.freeze()
    gone = weakref.ref(request := Link())
    collector = tuned()
    del request
    collector.remove(large)
    assert gone() is None


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_gets_the_collector_back() -> None:
    callbacks, collector = [*gc.callbacks], tuned()
    if not (child := os.fork()):
        try:
            collector.look(0.0)
            os._exit((settings(), gc.callbacks) != ((OWN, False), callbacks))
        finally:
            os._exit(2)
    collector.remove(large)
    assert os.waitpid(child, 0)[1] == 0


def test_a_program_that_has_turned_collections_off_gets_none() -> None:
    gc.set_threshold(0)
    before, collector = settings(), tuned()
    during = settings()
    collector.remove(large)
    assert during == before


@pytest.mark.long
def test_a_small_node_and_its_client_leave_the_collector_alone(tmp_path: Path) -> None:
    async def main() -> None:
        store = f"sqlite://{tmp_path}/db"
        async with quorate.Node(store=store) as one, quorate.connect(store=store, join_only=False):
            COLLECTOR.look(0.0)
            assert settings() == (OWN, False)
            for _ in range(1000):
                await one.start(Idle)
            COLLECTOR.look(0.0)
            assert settings() == (THRESHOLDS, True)
        assert settings() == (OWN, False)

    class Idle(quorate.GenServer):
        pass

    run(main())


@pytest.mark.parametrize("grows", [False, True])
def test_a_small_busy_node_sets_objects_aside_only_once(grows: bool) -> None:
    collector, processes = Collector(), 0
    collector.add(census := lambda: (processes, 0))
    try:
        collector.look(0.0, many_steps=True)
        assert settings() == (OWN, True)
        gone = weakref.ref(request := Link())
        collector.look(0.0, many_steps=True)
        del request
        gc.collect()
        assert gone() is None
        processes = 30_000 * grows
        collector.look(0.0)
        assert collector.applied == grows
    finally:
        collector.remove(census)
    assert settings() == (OWN, False)


def test_a_growing_node_sets_objects_aside_before_it_is_large() -> None:
    collector, records = Collector(), 500
    collector.add(census := lambda: (0, records))
    try:
        collector.look(0.0)
        assert settings() == (OWN, False)
        records = 1_000
        collector.look(0.0)
        assert settings() == (OWN, True)
    finally:
        collector.remove(census)


@pytest.mark.long
def test_many_calls_make_a_node_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.core.host.collector.COLLECTOR", Collector())

    class Echo(quorate.GenServer):
        async def echo(self) -> None:
            await asyncio.sleep(0)

    async def main() -> None:
        (a,) = await names("a")
        async with node(a) as one, asyncio.timeout(60):
            server = await one.start(Echo)
            while settings() != (OWN, True):
                await server.call(Echo.echo)
        assert settings() == (OWN, False)

    run(main())


def test_a_node_is_large_before_it_has_loaded_all_of_a_large_snapshot() -> None:
    keys = KeySpace(KeyValue(b"%d" % number, b"", 1, 1, 1, 0) for number in range(MANY // RECORD_BLOCKS))
    data = b"".join(StateSnapshot.of(1, 1, (), keys.frozen()).chunks())

    async def main() -> None:
        (a,) = await names("a")
        async with node(a):
            loading = asyncio.create_task(restore(StoreMachine(), data))
            while not loading.done():
                COLLECTOR.look(0.0)
                await asyncio.sleep(0)
            assert gc.get_threshold() == THRESHOLDS

    run(main())


def test_what_was_set_aside_is_freed_with_its_last_reference() -> None:
    collector = tuned()
    try:
        objects = [{number} for number in range(3 * RECENT_LIMIT)]
        gone = weakref.ref(objects[0])
        gc.collect()
        del objects
        assert gone() is None
    finally:
        collector.remove(large)
