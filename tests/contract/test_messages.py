"""What becomes of the messages to an object of any kind: they keep their order, and each begins at most once."""

import asyncio

import pytest

import quorate

from .probes import Probe
from .stage import CLIENT, FIRST, SECOND, THIRD, on_stage

CALLERS = (CLIENT, FIRST, SECOND)


class Listens(Probe):
    """The world sees each message that begins, whatever becomes of the state."""

    def hear(self, what):
        self.world.acts[self.name].append(what)

    def handle_info(self, message):
        self.hear(message)

    async def fail_soon(self):
        await asyncio.sleep(0.5)
        self.fail()

    def join(self):
        self.node.groups.join("all", self.pid)

    def own_ref(self):
        return quorate.Ref.of(self)

    def answer_later(self):
        self.hear("later")
        self.waiting = self.caller()
        return self.waiting.later()

    def answer_and_clear(self):
        batch, caller = [1, 2], self.caller()
        caller.reply(batch)
        batch.clear()
        return caller.later()

    def answer(self):
        if hasattr(self, "waiting"):
            self.waiting.reply("answer")

    async def write(self):
        self.hear("write")
        await asyncio.sleep(2)

    @quorate.idempotent
    @quorate.reentrant
    async def look(self):
        self.hear("look")
        await asyncio.sleep(2)

    @quorate.idempotent
    def leave(self):
        self.hear("leave")
        raise quorate.Exit("gone")


def heard(stage):
    return stage.seen(lambda key: stage.world.acts[key])


def starts(stage):
    return stage.seen(lambda key: len(stage.world.tries[key]))


async def send_from_all_nodes(stage):
    """Each node sends casts and plain messages in turn, and then a call. All are handled once, in their order."""

    async def send(one, via):
        ref = (await stage.ref(one, via)).within(30)
        for number in range(0, 10, 2):
            ref.cast(one.cls.hear, (via, number))
            ref.send((via, number + 1))
        await ref.call(one.cls.hear, (via, 10))

    await asyncio.gather(*(stage.sim.start(via, send(one, via)) for one in stage.subjects for via in CALLERS))
    for via in CALLERS:
        numbers = {
            key: [number for sender, number in some if sender == via] for key, some in heard(stage).items()
        }
        assert numbers == stage.all_are(list(range(11)))


@on_stage(Listens)
async def test_all_nodes_reach_the_same_object_and_each_sender_keeps_its_order(stage):
    await send_from_all_nodes(stage)
    assert starts(stage) == stage.all_are(1)


@on_stage(Listens)
async def test_messages_that_a_crashed_object_had_not_begun_are_handled_by_the_next_in_order(stage):
    crashing = asyncio.ensure_future(stage.ask("fail_soon"))
    await stage.sim.run_for(0.1)
    await send_from_all_nodes(stage)
    assert await crashing == stage.all_are(quorate.RemoteError)
    assert starts(stage) == stage.all_are(2)


@on_stage(Listens)
async def test_the_reference_that_an_object_gives_of_itself_follows_it(stage):
    own = await stage.ask("own_ref")
    await stage.tell("note", "a")
    await stage.pin(SECOND)
    await stage.until_on(SECOND)
    for one in stage.subjects:
        assert own[one.key] in {await stage.sim.start(CLIENT, stage.ref(one))}
        assert await stage.sim.start(CLIENT, own[one.key].call(one.cls.read)) == ["a"]


@pytest.mark.long
@pytest.mark.slow
@on_stage(Listens)
async def test_a_call_that_would_have_been_answered_later_is_not_run_again_by_the_next_owner(stage):
    calls = asyncio.ensure_future(stage.ask("answer_later"))
    await stage.sim.run_for(0.1)
    await stage.pin(SECOND)
    assert await calls == stage.all_are(quorate.CalleeExited)
    await stage.until_on(SECOND)
    await stage.tell("read")
    assert heard(stage) == stage.all_are(["later"])


@on_stage(Listens)
async def test_a_partition_moves_after_a_deferred_reply_and_a_singleton_does_not_wait(stage):
    calls = asyncio.ensure_future(stage.ask("answer_later"))
    await stage.sim.run_for(0.1)
    await stage.pin(SECOND)
    await stage.sim.run_for(1)
    await stage.tell("answer")
    assert await calls == stage.by_kind(singleton=quorate.CalleeExited, partitioned="answer", entity="answer")
    await stage.until_on(SECOND)


@on_stage(Listens)
async def test_a_reply_is_copied_at_the_moment_when_it_is_given(stage):
    for via in (FIRST, FIRST, SECOND, SECOND):  # the second call takes the direct way
        for one in stage.subjects:
            assert await stage.call(one, "answer_and_clear", via=via) == [1, 2]


@on_stage(Listens)
async def test_the_mailbox_of_a_busy_object_is_limited_in_bytes(stage):
    limit = quorate.MailboxLimit(policy="drop", size_bytes=25_000)
    stage.sim.configure(THIRD, processes=quorate.ProcessConfig(mailbox=limit))
    await stage.start(THIRD)
    await stage.pin(THIRD)
    await stage.until_on(THIRD)
    await stage.tell("read")
    replies = await asyncio.gather(stage.ask("write"), *[stage.ask("note", "x" * 10_000) for _ in range(4)])
    assert replies == [stage.all_are(None)] * 4 + [stage.all_are(quorate.MailboxFull)]


@on_stage(Listens)
async def test_only_an_idempotent_call_is_made_again_when_the_owner_dies(stage):
    looks = asyncio.ensure_future(stage.ask("look"))
    await stage.sim.run_for(0.2)
    writes = asyncio.ensure_future(stage.ask("write"))
    await stage.sim.run_for(0.2)
    stage.sim.kill(FIRST)
    assert (await writes, await looks) == (stage.all_are(quorate.NodeDown), stage.all_are(None))
    assert heard(stage) == stage.all_are(["look", "write", "look"])


@on_stage(Listens)
async def test_a_call_that_ends_every_owner_is_not_repeated_for_ever(stage):
    assert await stage.ask("leave") == stage.all_are(quorate.CalleeExited)
    assert heard(stage) == stage.all_are(["leave"] * 6)


class Counts(Probe):
    def count(self):
        self.world.acts[self.name].append(None)

    async def nap(self, then_fail):
        await asyncio.sleep(2)
        if then_fail:
            self.fail()


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("event", ["crash", "move"])
@on_stage(Counts)
async def test_a_long_mailbox_reaches_the_next_process_whole(stage, event):
    casts = 600  # more than one slice of a dead process's mailbox

    async def send(one):
        ref = await stage.ref(one, FIRST)
        ref.cast(one.cls.nap, event == "crash")
        for _ in range(casts):
            ref.cast(one.cls.count)

    await stage.tell("read")
    await stage.each(lambda one: stage.sim.start(FIRST, send(one)))
    if event == "move":
        await stage.pin(SECOND)
        await stage.until_on(SECOND)
    await stage.sim.run_for(10)
    assert stage.seen(lambda key: len(stage.world.acts[key])) == stage.all_are(casts)


@on_stage(Listens)
async def test_objects_share_no_published_message_with_each_other_or_with_the_publisher(stage):
    await stage.tell("join")
    for _ in range(300):  # more than one turn of the loop delivers
        stage.sim.node(FIRST).groups.publish("all", message := ["a"])
        message.clear()
    await stage.sim.run_for(1)
    assert heard(stage) == stage.all_are([["a"]] * 300)
    assert len({id(one[0]) for one in heard(stage).values()}) == len(stage.subjects)
