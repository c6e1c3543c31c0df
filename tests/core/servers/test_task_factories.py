"""The tasks of a gated process stay behind its gate, whichever task factory the program sets, and whenever it does so."""

import asyncio
from contextlib import suppress

import anyio
import pytest

from tests.core.servers.library import Pool
from tests.core.servers.test_control import Gate
from tests.core.servers.test_dependents import begin, held, tasks
from tests.support import turns


async def traced(steps):
    return await steps


async def busy(steps):
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(0)
    try:
        return await steps
    finally:
        await asyncio.sleep(0)


def plain(loop, steps, **options):
    return asyncio.Task(steps, loop=loop, **options)


def eager(loop, steps, **options):
    return plain(loop, steps, **options | {"eager_start": True})


def wrapping(wrapper, inner):
    return lambda loop, steps, **options: (inner or plain)(loop, wrapper(steps), **options)


FACTORIES = {
    "chaining": lambda before: wrapping(traced, before),
    "replacing": lambda _: wrapping(traced, None),
    "busy": lambda before: wrapping(busy, before),
    "none": lambda _: None,
    "eager": lambda _: asyncio.eager_task_factory,
    "eager wrapper": lambda _: wrapping(traced, eager),
}


def install(kind):
    loop = asyncio.get_running_loop()
    loop.set_task_factory(factory := FACTORIES[kind](loop.get_task_factory()))
    return factory


@pytest.fixture(params=[(kind, when) for kind in FACTORIES for when in ("before", "after")], ids=" ".join)
def owner(request, play):
    kind, when = request.param

    def owner(node, gate):
        if when == "before":
            install(kind)
        control = held(node, gate, lambda: 9.0 if gate.open else 0.0)
        if when == "after":
            install(kind)
        return control

    return owner


async def stubborn(acts):
    for _ in range(100):
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0)
        acts.append("act")


def test_no_task_acts_behind_a_closed_gate(play, owner):
    async def in_a_group(acts):
        async with asyncio.TaskGroup() as group:
            group.create_task(stubborn(acts))

    async def with_anyio(acts):
        async with anyio.create_task_group() as group:
            group.start_soon(stubborn, acts)

    async def main(node, world):
        control, ways = owner(node, gate := Gate()), {stubborn: [], in_a_group: [], with_anyio: []}
        await control.run(lambda _: [begin(way(acts)) for way, acts in ways.items()])
        await turns(10)
        gate.open, before = False, list(map(len, ways.values()))
        await turns()
        await control.dependents.ended()
        await turns()
        assert all(before) and list(map(len, ways.values())) == before
        assert all(task.done() for task in tasks[-3:])

    play.one(main)


@pytest.mark.parametrize("saved", [True, False])
def test_a_task_waits_for_unsaved_changes(play, owner, saved):
    async def main(node, world):
        control, acts, save = owner(node, Gate()), [], asyncio.get_running_loop().create_future()
        control.dependents.not_before = lambda: save
        await control.run(lambda _: begin(stubborn(acts)))
        await turns()
        assert not acts
        save.set_result(None) if saved else save.cancel()
        await asyncio.wait(tasks[-1:])
        assert bool(acts) == saved

    play.one(main)


def test_a_library_still_releases_in_a_task(play, owner):
    async def main(node, world):
        control, pool = owner(node, gate := Gate()), Pool()

        async def work():
            async with pool:
                await asyncio.Event().wait()

        await control.run(lambda _: begin(work()))
        await turns()
        gate.open = False
        control.dependents.end()
        await turns(40)
        assert (pool.sent, pool.taken) == (["rollback", "reset"], 0)

    play.one(main)


def test_the_end_of_a_block_releases_if_it_is_stopped_before_its_first_step(play, owner):
    async def main(node, world):
        control, pool = owner(node, Gate()), Pool()
        await control.run(lambda _: (begin(pool.__aexit__(None, None, None)), control.dependents.end()))
        await turns(40)
        assert pool.sent == ["reset"]

    play.one(main)


@pytest.mark.parametrize("kind", ["chaining", "replacing"])
def test_a_running_task_notices_a_later_factory_which_stays_after_the_last_node(play, caplog, kind):
    async def main(node, world):
        loop, go, other = asyncio.get_running_loop(), asyncio.Event(), await world.node("b@127.0.0.1:9102")

        async def work():
            await go.wait()
            begin(stubborn([]))

        control, _ = held(node), held(other)
        await control.run(lambda _: begin(work()))
        await turns()
        factory = install(kind)
        go.set()
        await turns()
        assert len(control.dependents) == 1
        await tasks[-1]
        await node.close()
        assert "run_in_executor" in vars(loop)
        await other.close()
        assert loop.get_task_factory() is factory and "run_in_executor" not in vars(loop)

    play.one(main)
    assert caplog.text.count("Set the factory before the node opens") == 1


def test_a_callback_that_outlives_the_last_node_starts_no_task(play):
    async def main(node, world):
        loop, acts = asyncio.get_running_loop(), []
        before, later = loop.get_task_factory(), loop.create_future()

        async def act():
            acts.append(1)

        await held(node).run(lambda _: later.add_done_callback(lambda _: loop.create_task(act())))
        await node.close()
        await loop.create_task(turns())
        later.set_result(None)
        await turns()
        assert not acts
        await loop.create_task(turns())
        assert loop.get_task_factory() is before

    play.one(main)
