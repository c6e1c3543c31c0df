"""`Durable`: what a caller was told is in the state store, whatever happens afterwards."""

import asyncio
from dataclasses import dataclass
from typing import Any, ClassVar

import pytest

from quorate import (
    CalleeExited,
    CallerError,
    CallTimeout,
    DoesNotStart,
    Durable,
    Exit,
    Fence,
    NotCallable,
    RemoteError,
    Table,
    TooLarge,
    Versioned,
    raises,
    reentrant,
    transaction,
)
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import IN_USE, PARTS, STORED

from .support import Database, both, cluster, find, kill_owner, move, owner

stores = pytest.mark.parametrize("database", [False, True], ids=["coordination", "database"])


@dataclass(frozen=True, slots=True)
class Job:
    what: str


@dataclass
class Board:
    jobs: Table[Any, Job]
    a: Any = None
    list: Any = None
    later: bool | None = None
    ended: str | None = None
    count: int = 0
    handed: int | None = None


@dataclass
class Names:
    names: list[str] | None = None
    a: Any = None


def filled(state: object) -> dict[str, Any]:
    """The fields that differ from their defaults."""
    return {name: value for name, value in vars(state).items() if value != getattr(type(state), name, {})}


class Jobs(Durable[Board], name="jobs"):
    idle_after_s = 5.0

    def add(self, *ids: object) -> int:
        for id_ in ids:
            self.state.jobs[id_] = Job(str(id_))
        return len(self.state.jobs)

    def put(self, name: str, value: object) -> None:
        setattr(self.state, name, value)

    def read(self) -> dict[str, Any]:
        return filled(self.state)

    @raises(KeyError)
    async def end_with(self, how: str) -> None:
        self.state.ended = how
        await asyncio.sleep(2)  # longer than a change waits without a message
        errors = {"declared": KeyError(), "told": CallerError(KeyError()), "exit": Exit("done", reply=None)}
        raise errors.get(how, ValueError(how))

    @reentrant
    async def wait(self) -> None:
        await asyncio.sleep(100)

    def put_later(self, after_s: float) -> None:
        async def put() -> None:
            await asyncio.sleep(after_s)
            async with transaction():
                self.state.later = True

        self.task = asyncio.create_task(put())

    async def finish(self) -> None:
        self.add("last")
        await self.retire()
        self.add("too late")

    @reentrant
    async def end_beside(self) -> None:
        async with transaction():
            await self.end_with("crash")

    @raises(TooLarge)
    def put_much(self) -> None:
        self.put("a", bytes(1 << 20))


class Counting(Jobs):
    starts: ClassVar[list[int]] = []

    async def take_over(self, state: None) -> None:
        self.starts.append(self.state.count)

    async def run(self) -> None:
        while True:
            async with transaction():
                self.state.count += 1
            await asyncio.sleep(0.001 if self.name == "fast" else 0.07)

    def hand_over(self) -> None:
        self.state.handed = self.state.count


class Converted(Durable[Names], name="jobs"):
    state_version = 2
    upgrades: ClassVar[list[int]] = []

    def upgrade(self, old: Versioned[Any]) -> None:
        self.upgrades.append(old.version)
        old.state["names"] = sorted(job["what"] for job in old.state.pop("jobs").values())

    def put(self, name: str, value: object) -> None:
        setattr(self.state, name, value)

    def read(self) -> dict[str, Any]:
        return filled(self.state)


async def deploy(sim: Simulation, **settings: Any) -> None:
    for short in ("n2", "n3"):
        await sim.stop(short)
        sim.configure(short, **settings)
        sim.restart(short)
        await sim.up(short)
        await sim.run_for(3)


@pytest.mark.long
@both
@stores
def test_the_state_survives_a_death_a_move_and_an_idle_time(entity: bool, database: bool) -> None:
    async def main() -> None:
        async with cluster(Jobs, states=Database() if database else None) as sim:
            ref = await find(sim, Jobs, entity=entity)
            assert await ref.call(Jobs.add, *range(300)) == 300
            await kill_owner(sim)
            assert await ref.call(Jobs.add, ("a", 1)) == 301
            await move(sim)
            await ref.call(Jobs.put, "jobs", {1: Job("one")})
            await ref.call(Jobs.put, "list", [1])
            await sim.run_for(12)
            assert await ref.call(Jobs.read) == {"jobs": {1: Job("one")}, "list": [1]}

    simulate(main)


def test_only_changes_are_written() -> None:
    async def main() -> None:
        async with cluster(Jobs, states=(database := Database())) as sim:
            ref = await find(sim, Jobs, entity=True)
            for ids in (range(1000), [7], [], [1000]):
                await ref.call(Jobs.add, *ids)
            assert [len(changes) for changes in database.written] == [1006, 1]  # first with the other fields

    simulate(main)


@pytest.mark.long
@both
def test_no_reply_leaves_before_the_store_has_the_state(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Jobs, states=(database := Database())) as sim:
            ref = await find(sim, Jobs, entity=entity)
            await ref.call(Jobs.put_later, 0.5)
            database.down = True
            await sim.run_for(0.6)
            with pytest.raises(CallTimeout):  # it would show a change that is not durable
                await ref.within(5).call(Jobs.read)
            database.down = False
            await ref.call(Jobs.put, "later", False)
            database.arrive()
            await kill_owner(sim)
            assert await ref.call(Jobs.read) == {"later": False}

    simulate(main)


@pytest.mark.long
@both
def test_a_late_write_of_an_earlier_owner_is_refused(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Jobs, states=(database := Database())) as sim:
            ref = await find(sim, Jobs, entity=entity)
            await ref.call(Jobs.put, "a", 1)
            database.down = True
            ref.cast(Jobs.put, "a", 2)
            await sim.run_for(0.1)
            sim.crash(short := owner(sim))
            database.down = False
            await sim.run_for(6)
            assert await ref.call(Jobs.read) == {"a": 1}
            database.arrive()
            sim.restart(short)
            await sim.run_for(3)
            await kill_owner(sim)
            assert await ref.call(Jobs.read) == {"a": 1}

    simulate(main)


@pytest.mark.long
@both
def test_changes_are_saved_with_an_exit_but_not_with_an_error(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Jobs, states=(database := Database())) as sim:
            ref = await find(sim, Jobs, entity=entity)
            for count, how in [(0, "declared"), (0, "told"), (1, "exit")]:
                await asyncio.gather(ref.call(Jobs.end_with, how), return_exceptions=True)
                assert len(database.written) == count
            with pytest.raises(RemoteError):
                await ref.call(Jobs.end_with, "crash")
            with pytest.raises(RemoteError):
                await ref.call(Jobs.end_beside)
            await sim.run_for(2)
            assert await ref.call(Jobs.read) == {"ended": "exit"}
            with pytest.raises(NotCallable, match="nothing happened"):
                await ref.call(Jobs.put)  # type: ignore[call-overload]  # on purpose

    simulate(main)


@pytest.mark.long
@both
def test_changes_of_tasks_survive_a_death_and_a_move(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Jobs, states=(database := Database())) as sim:
            ref = await find(sim, Jobs, entity=entity)
            await ref.call(Jobs.put_later, 0.1)
            ref.cast(Jobs.wait)
            await sim.run_for(1.5)
            assert database.written
            await kill_owner(sim)
            await ref.call(Jobs.put, "later", False)
            await ref.call(Jobs.put_later, 0.1)
            await sim.run_for(0.2)
            await move(sim)
            assert await ref.call(Jobs.read) == {"later": True}

    simulate(main)


@pytest.mark.long
@both
@stores
def test_retiring_deletes_the_state(entity: bool, database: bool) -> None:
    async def main() -> None:
        states = Database()
        async with cluster(Jobs, states=states if database else None) as sim:
            ref = await find(sim, Jobs, entity=entity)
            await ref.call(Jobs.add, *range(200))
            await ref.call(Jobs.finish)
            await sim.run_for(7)
            left = [
                item.key
                for item in await sim.node("n1").store.range(b"s")
                if item.key[:3] in (PARTS, STORED, IN_USE)
            ]
            assert len(left) == (3 - database if entity else 0)  # those of the partition
            assert states.is_empty()
            assert await (await find(sim, Jobs, entity=entity)).call(Jobs.read) == {}

    simulate(main)


@pytest.mark.long
def test_a_new_singleton_never_sees_the_state_of_a_removed_one() -> None:
    async def main() -> None:
        async with cluster(Jobs, states=(database := Database())) as sim:
            await (await find(sim, Jobs, entity=False)).call(Jobs.add, 1)
            database.down = True
            await sim.node("n1").singletons.remove("x")
            await sim.run_for(0.5)
            ref = await find(sim, Jobs, entity=False)
            database.down = False
            assert await ref.call(Jobs.add, 2) == 1
            await sim.run_for(20)
            await kill_owner(sim)
            assert await ref.call(Jobs.read) == {"jobs": {2: Job("2")}}

    simulate(main)


@pytest.mark.long
@both
def test_callers_are_told_that_the_database_is_down(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Jobs, states=(database := Database())) as sim:
            database.down = True
            ref = await find(sim, Jobs, entity=entity)
            with pytest.raises(DoesNotStart, match="the database is down"):
                await ref.within(60).call(Jobs.read)

    simulate(main)


@pytest.mark.long
@stores
def test_it_does_not_start_with_a_store_that_lacks_its_state(database: bool) -> None:
    async def main() -> None:
        async with cluster(Jobs, states=Database()) as sim:
            ref = await find(sim, Jobs, entity=True)
            await ref.call(Jobs.add, 1)
            await deploy(sim, states=Database() if database else None)
            for _ in range(2):
                with pytest.raises(DoesNotStart, match="was kept in test"):
                    await ref.call(Jobs.read)
            await sim.node("n2").singletons.accept_state_store()
            await sim.run_for(1)
            assert await ref.call(Jobs.add, 2) == 1

    simulate(main)


def test_a_new_cluster_takes_the_database_over_although_its_fences_are_lower() -> None:
    database = Database()

    async def main(before: int) -> int:
        async with cluster(Jobs, states=database) as sim:
            for number in range(before):
                await find(sim, Jobs, entity=False, key=str(number))
            return await (await find(sim, Jobs, entity=False)).call(Jobs.add, before)

    assert [simulate(lambda: main(5)), simulate(lambda: main(0))] == [1, 2]


def test_a_state_that_is_too_large_for_the_coordination_store_fails_its_call_and_stays_as_it_was() -> None:
    async def main() -> None:
        async with cluster(Jobs) as sim:
            ref = await find(sim, Jobs, entity=True)
            await ref.call(Jobs.put, "a", 1)
            with pytest.raises(RemoteError, match="Use a database"):
                await ref.call(Jobs.put, "a", bytes(1 << 20))
            with pytest.raises(CalleeExited, match="TooLarge"):  # it cannot go on with what it has in memory
                await ref.call(Jobs.put_much)
            assert await ref.call(Jobs.read) == {"a": 1}

    simulate(main)


@pytest.mark.long
def test_a_state_is_upgraded_once_and_an_older_class_does_not_touch_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Converted, "upgrades", [])

    async def main() -> None:
        async with cluster(Jobs) as sim:
            ref, new = [await find(sim, Jobs, entity=True, key=key) for key in "xy"]
            await ref.call(Jobs.add, "b", "a")
            await deploy(sim, exports=[Converted])
            assert await ref.call(Converted.read) == {"names": ["a", "b"]}
            await new.call(Converted.put, "names", [])
            await deploy(sim, exports=[Converted])
            assert [await one.call(Converted.read) for one in (ref, new)] == [
                {"names": ["a", "b"]},
                {"names": []},
            ]
            assert Converted.upgrades == [0]
            await ref.call(Converted.put, "names", ["c"])
            await deploy(sim, exports=[Jobs])
            with pytest.raises(DoesNotStart, match="has version 2"):
                await ref.call(Jobs.read)

    simulate(main)


@pytest.mark.long
@both
def test_a_database_that_was_emptied_under_a_running_owner_does_not_look_like_an_empty_state(
    entity: bool,
) -> None:
    async def main() -> None:
        async with cluster(Jobs, states=(database := Database())) as sim:
            ref = await find(sim, Jobs, entity=entity)
            await ref.call(Jobs.add, 1)
            await sim.run_for(12 * entity)
            database.fences.clear()
            database.parts.clear()
            with pytest.raises(DoesNotStart if entity else RemoteError):
                await ref.call(Jobs.add, 2)
            with pytest.raises(DoesNotStart, match="was kept in test"):
                await ref.call(Jobs.read)

    simulate(main)


@pytest.mark.long
def test_accepting_a_store_does_not_let_another_one_in() -> None:
    async def main() -> None:
        async with cluster(Jobs, states=Database()) as sim:
            ref = await find(sim, Jobs, entity=True)
            await ref.call(Jobs.add, 1)
            await sim.node("n2").singletons.accept_state_store()
            sim.configure(other := "n2" if owner(sim) == "n3" else "n3", states=None)
            await sim.stop(other)
            sim.restart(other)
            await sim.run_for(3)
            await sim.stop(owner(sim))
            with pytest.raises(DoesNotStart, match="was kept in test"):
                await ref.call(Jobs.read)

    simulate(main)


@pytest.mark.long
@both
def test_retiring_is_not_disturbed_by_a_loop_that_changes_the_state(
    entity: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Counting, "starts", [])

    async def main() -> None:
        async with cluster(Counting, states=(database := Database())) as sim:
            await (await find(sim, Counting, entity=entity, key="fast")).call(Jobs.finish)
            await sim.run_for(7)
            assert (Counting.starts, database.is_empty()) == ([0], True)

    simulate(main)


@pytest.mark.long
def test_a_long_poll_that_is_aborted_does_not_take_the_changes_of_others_with_it() -> None:
    async def main() -> None:
        async with cluster(Counting) as sim:
            ref = await find(sim, Counting, entity=False)
            ref.cast(Jobs.wait)
            await sim.run_for(1)
            sim.node(owner(sim)).singletons.draining = True
            await sim.run_for(33)
            assert (await ref.call(Jobs.read))["handed"] > 50

    simulate(main)


def test_a_singleton_stays_if_the_other_node_cannot_read_its_state() -> None:
    async def main() -> None:
        async with cluster(Converted) as sim:
            ref = await find(sim, Converted, entity=False)
            await ref.call(Converted.put, "a", 1)
            sim.configure(other := "n2" if owner(sim) == "n3" else "n3", exports=[Jobs])
            await sim.stop(other)
            sim.restart(other)
            await sim.run_for(3)
            sim.node(owner(sim)).singletons.draining = True
            await sim.run_for(3)
            assert await ref.call(Converted.read) == {"a": 1}

    simulate(main)


@pytest.mark.long
@both
@pytest.mark.parametrize("change", ["emptied", "older", "of another cluster", "another store"])
def test_after_a_store_is_accepted_running_owners_go_on_with_what_it_has(entity: bool, change: str) -> None:
    async def main() -> None:
        async with cluster(Jobs, states=(database := Database())) as sim:
            ref = await find(sim, Jobs, entity=entity)
            await ref.call(Jobs.add, 1)
            if change == "another store":
                await sim.stop("n1")
                sim.configure("n1", states=Database())
                sim.restart("n1")
                await (await sim.up("n1")).ready()
                ref = await find(sim, Jobs, entity=entity)
            else:
                fence = Fence(0, 1 if change == "older" else 10**6, 1)
                database.fences = {} if change == "emptied" else dict.fromkeys(database.fences, fence)
                database.parts.clear()
            await sim.node("n1").singletons.accept_state_store()
            await sim.run_for(0.1)
            with pytest.raises(RemoteError, match="StaleFence"):  # what it has in memory is not there
                await ref.call(Jobs.add, 2)
            if change == "another store":
                with pytest.raises(DoesNotStart, match="was kept in"):
                    await ref.call(Jobs.add, 3)
            else:
                assert await ref.call(Jobs.add, 3) == 1

    simulate(main)
