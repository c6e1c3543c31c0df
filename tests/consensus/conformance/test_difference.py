"""All engines answer the same programs in the same way."""

import asyncio
import secrets
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Literal

import pytest
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st

from quorate.consensus import Compare, Delete, Event, Get, KeyValue, Op, Put, SessionLost, Store
from tests.consensus.engines.etcd.engine import PATIENT_ETCD
from tests.consensus.engines.memory.cluster import MEMORY
from tests.consensus.engines.raft.engine import MEMBER, PYSYNCOBJ, RAFT
from tests.consensus.engines.sql.engine import SIMULATED, SQLITE

from .conformance import Cluster, Engine

ENDED = 1 << 40  # no session has this id
HALVES = (1, pytest.param(2, marks=pytest.mark.nightly))
KEYS = (b"a", b"ab", b"b", b"\xff")


@dataclass(frozen=True)
class Condition:
    """A compare. `offset` is added to what the program last saw of the key, so that revisions mean the same everywhere."""

    key: bytes
    target: Literal["create", "mod", "version", "value", "session"]
    op: Literal["==", "!=", "<", ">"]
    offset: int
    value: bytes

    def compare(self, prefix: bytes, seen: dict[bytes, KeyValue | None], session: int) -> Compare:
        key, known = prefix + self.key, seen.get(self.key)
        if self.target == "value":
            return Compare(key, "value", self.op, self.value)
        if self.target == "session":
            return Compare(b"", "session", "==", session if self.offset == 0 else 0)
        if self.target == "version":
            return Compare(key, "version", self.op, max(0, (known.version if known else 0) + self.offset))
        revision = (
            0 if known is None else known.mod_revision if self.target == "mod" else known.create_revision
        )
        return Compare(key, self.target, self.op, revision)


@dataclass(frozen=True)
class Step:
    """One transaction of a node. `then` and `else_` have keys without the program's prefix; session 1 is the node's own, and 2 has ended."""

    node: int
    if_: tuple[Condition, ...]
    then: tuple[Op, ...]
    else_: tuple[Op, ...]


values = st.sampled_from([b"", b"0", b"1"])
keys = st.sampled_from(KEYS)
conditions = st.builds(
    Condition,
    keys,
    st.sampled_from(["create", "mod", "version", "value", "session"]),
    st.sampled_from(["==", "!=", "<", ">"]),
    st.integers(-1, 1),
    values,
)
writes = st.lists(
    st.builds(Put, keys, values, st.sampled_from([0, 1] * 5 + [2])) | st.builds(Delete, keys),
    max_size=3,
    unique_by=lambda op: op.key,
)
branches = st.tuples(writes, st.lists(st.builds(Get, keys), max_size=2)).flatmap(
    lambda parts: st.permutations([*parts[0], *parts[1]]).map(tuple)
)
steps = st.builds(Step, st.integers(0, 1), st.lists(conditions, max_size=2).map(tuple), branches, branches)
programs = st.lists(steps, min_size=1, max_size=8)


async def answers(cluster: Cluster, prefix: bytes, program: list[Step]) -> list[object]:
    """Run a program, and return what its nodes were told. Revisions are replaced by their order."""
    told: list[object] = []
    items: list[KeyValue | None] = []
    seen: dict[bytes, KeyValue | None] = {}

    def own(op: Op, store: Store) -> Op:
        if isinstance(op, Put):
            return Put(prefix + op.key, op.value, (0, store.session.id, ENDED)[op.session])
        return type(op)(prefix + op.key)

    events: list[Event] = []
    watcher = cluster.stores[0]
    watch = watcher.watch(prefix, events.extend)
    for step in program:
        store = cluster.stores[step.node]
        compares = [one.compare(prefix, seen, store.session.id) for one in step.if_]
        then, else_ = ([own(op, store) for op in branch] for branch in (step.then, step.else_))
        try:
            result = await cluster.do(store.txn(compares, then, else_))
        except SessionLost:
            told.append("lost")
            continue
        told.append(result.succeeded)
        items += result.results
        state = await cluster.do(cluster.stores[1 - step.node].range(prefix))
        items += [*state, None]
        assert state.revision >= result.revision
        seen = {item.key[len(prefix) :]: item for item in state}
        assert [store.peek(item.key).value for item in state] == state
    # The result of a write comes after the events of all earlier ones.
    await cluster.do(watcher.txn([], [Put(prefix + b"end", b"")]))
    watch.cancel()
    for event in sorted(events, key=lambda event: (event.revision, event.key)):
        items += event.before, event.now
    items.append(await cluster.do(watcher.get(prefix + KEYS[0])))
    sessions = {store.session.id: number + 1 for number, store in enumerate(cluster.stores)}
    order = sorted(
        {revision for item in items if item for revision in (item.create_revision, item.mod_revision)}
    )
    told += [
        item
        and (
            item.key[len(prefix) :],
            item.value,
            order.index(item.create_revision),
            order.index(item.mod_revision),
            item.version,
            item.session and sessions[item.session],
        )
        for item in items
    ]
    return told


class Subject:
    """A cluster of two nodes that runs one program after another."""

    def __init__(self, engine: Engine, runner: asyncio.Runner, cluster: Cluster) -> None:
        self.name = engine.name
        self._runner = runner
        self._cluster = cluster
        self._programs = 0

    def answers(self, program: list[Step]) -> list[object]:
        self._programs += 1
        return self._runner.run(answers(self._cluster, b"%d/" % self._programs, program))


@contextmanager
def started(engine: Engine, runner: asyncio.Runner) -> Iterator[Subject]:
    starting = engine.start(2)
    cluster = runner.run(starting.__aenter__())
    runner.run(cluster.until(lambda: all(store.session.valid() for store in cluster.stores)))
    try:
        yield Subject(engine, runner, cluster)
    finally:
        runner.run(starting.__aexit__(None, None, None))


def alike(*engines: Engine) -> None:
    """Run half of a thousand programs on the `memory` engine and on these. (Shrinking would take hours.)"""
    with asyncio.Runner() as runner, ExitStack() as stack:
        expected, *subjects = [stack.enter_context(started(one, runner)) for one in (MEMORY, *engines)]

        @settings(
            max_examples=500,
            phases=[Phase.explicit, Phase.reuse, Phase.generate],
            deadline=None,
            suppress_health_check=[HealthCheck.too_slow],
        )
        @seed(secrets.randbits(64))  # the halves must differ, also where Hypothesis fixes its seed
        @given(programs)
        def compare(program: list[Step]) -> None:
            wanted = expected.answers(program)
            for subject in subjects:
                assert subject.answers(program) == wanted, (subject.name, program)

        compare()


@pytest.mark.slow
@pytest.mark.parametrize("half", HALVES)
@pytest.mark.long
def test_the_built_in_engines_answer_alike(half: int) -> None:
    alike(RAFT, MEMBER, PYSYNCOBJ)


@pytest.mark.slow
@pytest.mark.parametrize("half", HALVES)
@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
@pytest.mark.long
@pytest.mark.nightly
def test_etcd_answers_like_them(half: int) -> None:
    alike(PATIENT_ETCD)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.nightly
def test_databases_answer_like_them(postgres):
    alike(SIMULATED, SQLITE, postgres)
