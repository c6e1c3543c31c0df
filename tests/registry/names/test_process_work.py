"""What a process with a strong name has started ends with it."""

import asyncio
import signal

import pytest

from quorate import GenServer, Node
from tests.registry.names.test_lock import forever, play
from tests.registry.names.test_overlaps import lose_session
from tests.support import run, turns


class Leader(GenServer):
    def __init__(self, tasks, terminate_until=None):
        self.started, self.terminate_until = tasks, terminate_until
        self.lead()

    def lead(self):
        self.started.append(asyncio.create_task(forever()))

    async def lead_with_a_command(self):
        self.started.append(await asyncio.create_subprocess_exec("sleep", "20"))

    async def terminate(self, reason):
        if self.terminate_until is not None:
            await self.terminate_until.wait()


@pytest.mark.parametrize("is_first_name", [False, True])
@pytest.mark.parametrize("how", ["cut off", "replaced", "killed"])
def test_the_tasks_from_before_and_after_the_registration_end_with_the_process(how, is_first_name):
    async def scenario(names):
        if not is_first_name:
            await names["c"].register("other", names.sleeper("c"))
        tasks, others = [], []
        leader = await names.nodes["c"].start(Leader, tasks)
        unnamed = await names.nodes["c"].start(Leader, others)
        await names["c"].register("x", leader)
        await leader.call(Leader.lead)
        await unnamed.call(Leader.lead)
        names.nodes["c"].exit(unnamed.pid, "kill")
        if how == "cut off":
            await lose_session(names, "c")
        elif how == "replaced":
            await names["a"].register("x", names.sleeper("a"), replace=True)
        else:
            names.nodes["c"].exit(leader.pid, "kill")
        await turns()
        assert [one.cancelled() for one in tasks] == [True, True]
        assert [one.cancel() for one in others] == [True, True]

    play(scenario)


def test_the_tasks_of_a_loser_do_not_wait_for_its_terminate():
    async def scenario(names):
        tasks, done = [], asyncio.Event()
        leader = await names.nodes["c"].start(Leader, tasks, done)
        await names["c"].register("x", leader)
        await names["a"].register("x", names.sleeper("a"), replace=True)
        assert tasks[0].cancelled() and names.nodes["c"].lowlevel.kernel.find(leader.pid) is not None
        done.set()

    play(scenario)


class Tidy(GenServer):
    def __init__(self, done):
        self.task = asyncio.create_task(self.work(done))

    async def work(self, done):
        try:
            await forever()
        finally:
            await done.wait()


@pytest.mark.parametrize(("where", "waits"), [("a", True), ("c", True), ("c", False)])
def test_the_next_owner_gets_the_name_after_the_cleanup_of_the_last(where, waits):
    async def scenario(names):
        tidy = await names.nodes["c"].start(Tidy, done := asyncio.Event())
        claim = await names["c"].register("x", tidy)
        names.nodes["c"].exit(tidy.pid, "kill")
        await turns()
        taking = asyncio.create_task(names[where].register("x", names.sleeper(where), wait=waits))
        await names[where].register("other", names.sleeper(where))
        await turns()
        assert not claim.valid() and not taking.done()
        done.set()
        assert (await taking).fence > claim.fence

    play(scenario)


def test_a_process_that_is_only_notified_keeps_its_tasks():
    async def scenario(names):
        tasks = []
        await names["c"].register("x", await names.nodes["c"].start(Leader, tasks), on_lost=lambda _: None)
        await lose_session(names, "c")
        assert not tasks[0].done()

    play(scenario)


def test_a_command_ends_with_the_process_and_the_node_leaves_the_loop_as_it_was():
    async def main():
        started, factory = [], asyncio.get_running_loop().get_task_factory()
        async with Node("a@127.0.0.1", cookie="only for this test", store="memory") as node:
            leader = await node.start(Leader, started)
            await node.registry.register("x", leader)
            await leader.call(Leader.lead_with_a_command)
            node.exit(leader.pid, "kill")
            assert await started[1].wait() == -signal.SIGTERM
        assert asyncio.get_running_loop().get_task_factory() is factory

    run(main())


class Closer(GenServer):
    def close(self, node):
        self.task = asyncio.create_task(node.close())


def test_a_task_of_a_registered_process_can_close_its_node():
    async def main():
        async with Node("a@127.0.0.1", cookie="only for this test", store="memory") as node:
            closer = await node.start(Closer)
            await node.registry.register("x", closer)
            closed, close = asyncio.Event(), node.store.close

            async def close_store():
                await close()
                closed.set()

            node.store.close = close_store
            await closer.call(Closer.close, node)
            await closed.wait()

    run(main())
