"""The node, name, fence and pid on log records."""

import asyncio
import logging
from collections.abc import Iterator
from typing import Any

import pytest

import quorate
from quorate.core import ProcessNode
from quorate.core.runtime.safe_logger import FIELDS
from quorate.jepsen_like import Simulation, simulate
from tests.core.conftest import Play
from tests.core.nodes import World

app, ours = logging.getLogger("app"), logging.getLogger("quorate.links")


def fields(record: logging.LogRecord) -> tuple[Any, ...]:
    return tuple(getattr(record, field, None) for field in FIELDS)


class Talker(quorate.Singleton[None]):
    copy_every_s = 600  # so a crash drops a state
    has_talked = False

    def take_over(self, state: None) -> None:
        pass

    def reconcile(self, parked: quorate.Parked[None]) -> None:
        pass

    async def talk(self) -> tuple[int, quorate.Pid]:
        async def in_task() -> None:
            app.warning("in a task")

        self.has_talked = True
        app.warning("in a method")
        await asyncio.ensure_future(in_task())
        ours.warning("of the library, in the stack of a sender")
        return self.fence, self.pid

    def crash(self) -> None:
        raise ValueError

    def hand_over(self) -> None:
        if self.has_talked:
            raise ValueError


class Partitioned(Talker):
    partitioned = True


@pytest.fixture
def filtered(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    caplog.handler.addFilter(added := quorate.LogFilter())
    yield caplog
    caplog.handler.removeFilter(added)


@pytest.mark.long
@pytest.mark.parametrize("kind", [Talker, Partitioned, None])
def test_records_in_and_about_a_singleton_or_entity_have_all_fields(
    filtered: pytest.LogCaptureFixture, kind: type[Talker] | None
) -> None:
    async def main() -> None:
        async with Simulation(nodes=3, exports=[Talker, Partitioned]) as sim:
            node = sim.node("n1")
            ref = (
                node.entity(Talker, "one")
                if kind is None
                else await node.singleton(quorate.Name(kind, "one"))
            )
            await sim.run_for(5)
            filtered.clear()
            fence, pid = await ref.call(Talker.talk)
            ref.cast(Talker.crash)
            await sim.run_for(5)
            all_four = pid.node, "one", fence, str(pid)
            *records, drop = filtered.records
            assert list(map(fields, records)) == [all_four, all_four, (None,) * 4, all_four]
            assert fields(drop) == all_four and "dropped" in drop.getMessage()
            fence, pid = await ref.call(Talker.talk)
            filtered.clear()
            await sim.start(sim.short(pid.node), sim.node(sim.short(pid.node)).drain())
            [failure] = [record for record in filtered.records if record.levelno == logging.ERROR]
            assert fields(failure) == (pid.node, "one", fence, str(pid))

    simulate(main)


def test_outside_of_processes_the_node_is_known_if_its_loop_has_no_other(
    play: Play, filtered: pytest.LogCaptureFixture
) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        def nodes() -> list[str | None]:
            filtered.clear()
            app.warning("of the application")
            ours.warning("of the library")
            return [fields(record)[0] for record in filtered.records]

        assert nodes() == [node.name] * 2
        other = await world.node("b@127.0.0.1:1")
        assert nodes() == [None] * 2
        await other.close()
        assert nodes() == [node.name] * 2

    play.one(main)


def test_a_plain_process_has_a_node_and_a_pid(play: Play, filtered: pytest.LogCaptureFixture) -> None:
    async def body(self: quorate.Process) -> None:
        app.warning("in a process")
        raise ValueError

    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        await b.down(pid := b.spawn(body))
        assert list(map(fields, filtered.records)) == [(b.name, None, None, str(pid))] * 2

    play.two(main)


def test_a_default_fills_the_gaps_and_replaces_nothing() -> None:
    record = logging.makeLogRecord({"name": "app", "quorate_name": "mine"})
    assert quorate.LogFilter(default="-").filter(record)
    assert fields(record) == ("-", "mine", "-", "-")
