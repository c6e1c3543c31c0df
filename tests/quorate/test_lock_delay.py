"""After an interruption, the next loop, job or lock holder waits for one session lifetime, so that a request in flight can finish."""

import asyncio
import contextlib
from dataclasses import dataclass, field
from unittest.mock import patch

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records import singleton_records
from quorate.registry.records.keys import OWNERS
from quorate.registry.singletons.custody import histories

LIFETIME_S = 3.0
AT_ONCE_S = 1.0
STORES = [pytest.param("raft", marks=pytest.mark.long), "sql"]


@dataclass
class World:
    """When, and on which node, the work has begun."""

    sim: Simulation | None = None
    starts: list[tuple[float, str]] = field(default_factory=list)
    interrupted_at: float = 0.0

    def begins(self, node):
        self.starts.append((self.sim.now, self.sim.short(node)))

    @property
    def owner(self):
        return self.starts[-1][1]

    @property
    def other(self):
        return next(name for name in self.sim.names if name != self.owner)

    async def next_start_s(self, since=None):
        """The time until the work begins again."""
        since = self.sim.now if since is None else since
        async with asyncio.timeout(60):
            while not (later := [at for at, _ in self.starts if at > since]):
                await self.sim.run_for(0.01)
        return later[0] - since


WORLD = World()


@contextlib.asynccontextmanager
async def cluster(*exports, **options):
    async with Simulation(seed=1, nodes=3, exports=exports, **options) as sim:
        WORLD.sim, WORLD.starts = sim, []
        await sim.run_for(5)
        yield sim


async def work(node):
    WORLD.begins(node)
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        WORLD.interrupted_at = WORLD.sim.now
        raise


async def prove_death(sim, name):
    """Kill a node, and report that as its watchdog would."""
    session, witness = sim.node(name).store.session.id, next(one for one in sim.names if one != name)
    sim.kill(name)
    store = sim.node(witness).store
    await sim.start(witness, store.close_session_of_dead(store.cluster_id, sim.full(name), session))


class Served(quorate.Singleton):
    def ping(self):
        return self.pid.node

    def fail(self):
        raise ValueError("a bug")


class Loop(Served):
    async def run(self):
        await work(self.pid.node)


class PartitionedLoop(Loop):
    partitioned = 64


class EntityLoop(Loop):
    pass


class LongJob(Served):
    @quorate.every(1, missed="once")
    async def job(self):
        await work(self.pid.node)


class SampledJob(Served):
    @quorate.every(0.2)
    async def job(self):
        await work(self.pid.node)


class IdempotentLoop(Served):
    @quorate.idempotent
    async def run(self):
        await work(self.pid.node)


class IdempotentJob(Served):
    @quorate.idempotent
    @quorate.every(1, missed="once")
    async def job(self):
        await work(self.pid.node)


class Returns(Served):
    async def run(self):
        WORLD.begins(self.pid.node)


class ReturnsInEntity(Returns):
    pass


class Raises(Served):
    async def run(self):
        WORLD.begins(self.pid.node)
        await asyncio.sleep(12)
        raise ValueError("a bug")


class ShortJob(Served):
    @quorate.every(0.5, missed="once")
    async def job(self):
        WORLD.begins(self.pid.node)


class ShortSampledJob(Served):
    @quorate.every(0.2)
    async def job(self):
        WORLD.begins(self.pid.node)


@quorate.only_one("loop")
async def loop(own):
    await work(own.pid.node)


@quorate.every(1, missed="once", name="job")
async def job(own):
    await work(own.pid.node)


@quorate.only_one("loop")
@quorate.idempotent
async def idempotent_loop(own):
    await work(own.pid.node)


@quorate.every(1, missed="once", name="job")
@quorate.idempotent
async def idempotent_job(own):
    await work(own.pid.node)


WAITING = [Loop, PartitionedLoop, EntityLoop, LongJob, SampledJob, loop, job]
IDEMPOTENT = [IdempotentLoop, IdempotentJob, idempotent_loop, idempotent_job]


async def call(kind, method=Served.ping, on=None):
    """Start the object if it has none, and call it. A function starts by itself."""
    if not (isinstance(kind, type) and issubclass(kind, Served)):
        return
    on = on or "n1"
    node = WORLD.sim.node(on)

    async def calling():
        is_entity = kind in (EntityLoop, ReturnsInEntity)
        ref = node.entity(kind, "key") if is_entity else await node.singleton(quorate.Name(kind, "one"))
        while True:
            with contextlib.suppress(quorate.NodeDown):
                return await ref.within(20).call(method)

    await WORLD.sim.start(on, calling())


async def running(kind):
    await call(kind)
    await WORLD.sim.run_for(5)
    assert WORLD.starts


async def takeover_s(kind, end):
    """The time from the interruption, or else from the beginning of this `end`, until the work begins again. Calls must not wait."""
    sim, owner, other = WORLD.sim, WORLD.owner, WORLD.other
    WORLD.interrupted_at = sim.now
    await end(sim, owner)
    ended, interrupted_at = sim.now, WORLD.interrupted_at
    await call(kind, on=other)
    assert sim.now - ended < 1.5
    WORLD.starts = [(at, node) for at, node in WORLD.starts if node != owner]
    return await WORLD.next_start_s(interrupted_at)


async def stop(sim, name):
    await sim.stop(name, drain_s=2)


@pytest.mark.parametrize("kind", [Loop, PartitionedLoop, EntityLoop, LongJob, SampledJob])
def test_the_first_start_does_not_wait(kind):
    async def main():
        async with cluster(kind) as sim:
            began = sim.now
            await call(kind)
            assert await WORLD.next_start_s(began) < 1 + AT_ONCE_S

    simulate(main)


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("end", [stop, prove_death])
@pytest.mark.parametrize("kind", WAITING)
def test_work_waits_after_an_interruption_and_calls_do_not(kind, end, store):
    async def main():
        async with cluster(kind, store=store):
            await running(kind)
            assert LIFETIME_S <= await takeover_s(kind, end) < LIFETIME_S + 1.5

    simulate(main)


@pytest.mark.parametrize("end", [stop, prove_death])
@pytest.mark.parametrize("kind", IDEMPOTENT)
def test_idempotent_work_waits_for_nothing(kind, end):
    async def main():
        async with cluster(kind, store="sql"):
            await running(kind)
            assert await takeover_s(kind, end) < AT_ONCE_S

    simulate(main)


@pytest.mark.parametrize(
    ("kind", "end"),
    [
        (Returns, stop),
        (ReturnsInEntity, stop),
        (ShortJob, stop),
        (ShortSampledJob, stop),
        (ShortJob, prove_death),
    ],
)
def test_work_that_has_ended_by_itself_is_not_waited_for(kind, end):
    async def main():
        async with cluster(kind, store="sql") as sim:
            await running(kind)
            await sim.run_for(0.1 + await WORLD.next_start_s() if kind is ShortJob else 0)
            assert await takeover_s(kind, end) < AT_ONCE_S

    simulate(main)


def test_a_loop_that_has_raised_starts_again_without_the_wait():
    async def main():
        async with cluster(Raises):
            await running(Raises)
            assert await WORLD.next_start_s(WORLD.starts[0][0]) < 12 + AT_ONCE_S

    simulate(main)


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("fault", ["crash", "isolate"])
@pytest.mark.parametrize("kind", [Loop, LongJob])
def test_work_waits_after_an_expiry_because_its_predecessor_may_have_run_until_then(kind, fault, store):
    async def main():
        async with cluster(kind, store=store) as sim:
            await running(kind)
            other, owner = WORLD.other, sim.node(WORLD.owner).store.session.id
            getattr(sim, fault)(WORLD.owner)
            while any(one.session == owner for one in sim.node(other).store.peek_range(OWNERS).value):
                expired = sim.now
                await sim.run_for(0.01)
            assert LIFETIME_S <= await WORLD.next_start_s(expired) < LIFETIME_S + AT_ONCE_S

    simulate(main)


@pytest.mark.parametrize("kind", [Loop, PartitionedLoop, EntityLoop, LongJob])
def test_a_restart_after_a_failed_message_waits(kind):
    async def main():
        async with cluster(kind):
            await running(kind)
            with pytest.raises(quorate.QuorateError):
                await call(kind, Served.fail)
            await call(kind)
            assert LIFETIME_S - AT_ONCE_S < await WORLD.next_start_s() <= LIFETIME_S

    simulate(main)


def test_restarts_during_the_wait_do_not_prolong_it():
    async def main():
        async with cluster(Loop) as sim:
            await running(Loop)
            began = sim.now
            while sim.now < began + 2:
                with pytest.raises(quorate.QuorateError):
                    await call(Loop, Served.fail)
                await sim.run_for(0.3)
            assert await WORLD.next_start_s(began) < LIFETIME_S + AT_ONCE_S

    simulate(main)


def test_a_second_move_passes_the_wait_on():
    async def main():
        async with cluster(Loop, store="sql") as sim:
            await running(Loop)
            began, other = sim.now, WORLD.other
            await stop(sim, WORLD.owner)
            ref = await sim.start(other, sim.node(other).singleton(quorate.Name(Loop, "one")))
            await stop(sim, sim.short(await sim.start(other, ref.call(Served.ping))))
            assert await WORLD.next_start_s(began) >= LIFETIME_S

    simulate(main)


@pytest.mark.parametrize("end", ["kill", "stop"])
def test_the_only_node_waits_after_its_own_restart(end):
    async def main():
        async with Simulation(nodes=1, exports=[loop]) as sim:
            WORLD.sim, WORLD.starts = sim, []
            await sim.run_for(5)
            sim.kill("n1") if end == "kill" else await sim.stop("n1")
            sim.restart("n1")
            assert await WORLD.next_start_s() >= LIFETIME_S

    simulate(main)


def test_a_predecessor_that_records_nothing_is_waited_for():
    """As a node of release 0.7.0 does."""

    def as_before(codec, history):
        return codec.encode(codec.decode(singleton_records.encode_history(codec, history))[:4])

    async def main():
        async with cluster(Returns, store="sql"):
            await running(Returns)
            with patch.object(histories, "encode_history", as_before):
                assert await takeover_s(Returns, stop) >= LIFETIME_S

    simulate(main)


# Locks


async def hold(node, for_s=1000, **options):
    async with node.registry.lock("lock", **options):
        WORLD.begins(node.name)
        await asyncio.sleep(for_s)


async def holder_and_waiter(sim, for_s=1000, **options):
    sim.start("n3", hold(sim.node("n3"), for_s))
    await sim.run_for(1)
    sim.start("n2", hold(sim.node("n2"), **options))
    await sim.run_for(1)


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("idempotent", [False, True])
def test_a_lock_waits_after_a_proven_death(store, idempotent):
    async def main():
        async with cluster(store=store) as sim:
            await holder_and_waiter(sim, **({"idempotent": True} if idempotent else {}))
            killed = sim.now
            await prove_death(sim, "n3")
            waited_s = await WORLD.next_start_s(killed)
            assert waited_s < 1.5 if idempotent else LIFETIME_S <= waited_s < LIFETIME_S + 1.5

    simulate(main)


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("end", ["release", "cancel", "stop", "crash"])
def test_a_lock_also_waits_after_an_expiry_and_after_nothing_else(store, end):
    async def main():
        async with cluster(store=store) as sim:
            first = sim.start("n3", hold(sim.node("n3"), 2.5 if end == "release" else 1000))
            await sim.run_for(1)
            sim.start("n2", hold(sim.node("n2")))
            await sim.run_for(1)
            ended, session = sim.now, sim.node("n3").store.session.id
            if end == "cancel":
                first.cancel()
            elif end == "stop":
                await stop(sim, "n3")
                with pytest.raises(quorate.ClaimLost):
                    await first
            elif end == "crash":
                sim.crash("n3")
                while any(one.id == session for one in sim.node("n2").store.peek_sessions()):
                    ended = sim.now
                    await sim.run_for(0.01)
            waited_s = await WORLD.next_start_s(ended)
            assert LIFETIME_S <= waited_s < LIFETIME_S + 1.5 if end == "crash" else waited_s < 1.5

    simulate(main)


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("is_proven", [True, False])
def test_the_restarted_node_waits_for_its_own_lock(store, is_proven):
    async def main():
        async with cluster(store=store) as sim:
            sim.start("n3", hold(sim.node("n3")))
            await sim.run_for(1)
            killed = sim.now
            await prove_death(sim, "n3") if is_proven else sim.kill("n3")
            sim.restart("n3")
            sim.start("n3", hold(await sim.up("n3"), wait_s=10))
            assert await WORLD.next_start_s(killed) >= (LIFETIME_S if is_proven else LIFETIME_S - 0.5)

    simulate(main)


@pytest.mark.parametrize("store", STORES)
def test_a_death_in_the_log_delays_no_later_start(store):
    async def main():
        async with cluster(store=store) as sim:
            sim.start("n3", hold(sim.node("n3")))
            await sim.run_for(1)
            await prove_death(sim, "n3")
            await sim.start("n2", hold(sim.node("n2"), 0))
            sim.restart("n3")
            node = await sim.up("n3")
            await sim.start("n3", node.ready())
            sim.start("n3", hold(node))
            assert await WORLD.next_start_s() < AT_ONCE_S

    simulate(main)


def test_a_waiter_that_gives_up_does_not_end_the_wait():
    async def main():
        async with cluster(store="sql") as sim:
            sim.start("n3", hold(sim.node("n3")))
            await sim.run_for(1)
            killed = sim.now
            await prove_death(sim, "n3")
            impatient = sim.start("n1", hold(sim.node("n1")))
            await sim.run_for(0.5)
            impatient.cancel()
            await sim.run_for(0.5)
            sim.start("n2", hold(sim.node("n2"), wait_s=0))
            assert LIFETIME_S <= await WORLD.next_start_s(killed) < LIFETIME_S + AT_ONCE_S

    simulate(main)


def test_a_lock_that_is_lost_during_the_wait_is_taken_again():
    async def main():
        async with cluster(store="sql") as sim:
            await holder_and_waiter(sim)
            await prove_death(sim, "n3")
            await sim.run_for(0.1)
            sim.pause("n2", 20)
            assert await WORLD.next_start_s() >= 20
            await sim.run_for(5)
            assert await sim.start("n1", sim.node("n1").registry.lookup("lock")) is not None

    simulate(main)
