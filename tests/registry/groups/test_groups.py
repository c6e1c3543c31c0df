"""Groups: who is in them on each node, and what their members get."""

import asyncio
import itertools
from collections import Counter
from dataclasses import dataclass
from typing import Any

import pytest

from quorate import (
    Busy,
    CallTimeout,
    Change,
    ConfigError,
    EncodeError,
    GroupMember,
    LinkConfig,
    Missed,
    NotLocal,
    Pid,
    Ref,
    RemoteError,
    StoreStopped,
    TooLarge,
    Topic,
)
from quorate.core import Request, node_itself
from quorate.jepsen_like import Simulation
from quorate.registry.groups import fanout, replicator
from quorate.registry.groups.replicator import KEEP_S

from .support import Box, alive, box, entries_in, member, on, simulated


@dataclass(frozen=True)
class Price:
    cents: int


PRICES = Topic(Price, "prices")


async def pids(sim: Simulation, name: str, group: str = "g") -> list[Pid]:
    return [one.pid for one in await on(sim, name, lambda node: node.groups.members(group))]


async def items(ref: Ref[Box]) -> list[object]:
    return await ref.within(None).call(Box.read)


@simulated(nodes=5, members=2)
async def test_all_nodes_see_the_members_until_they_leave_or_exit(sim: Simulation) -> None:
    leaves, exits, stays = [await member(sim, name, metadata=name) for name in ("n1", "n4", "n5")]
    assert stays.pid in await pids(sim, "n5"), "its own, immediately"
    await sim.run_for(1)
    for name in sim.names:
        assert [one.metadata for one in await on(sim, name, lambda node: node.groups.members("g"))] == [
            "n1",
            "n4",
            "n5",
        ]
    assert sim.node("n4").groups.members("g", local=True) == [GroupMember(exits.pid, "n4")]
    assert await on(sim, "n1", lambda node: [node.groups.leave("g", leaves) for _ in range(2)]) == [
        True,
        False,
    ]
    sim.node("n4").exit(exits.pid, "kill")
    await on(sim, "n5", lambda node: node.groups.join("g", stays, metadata="again"))
    for name in sim.names:
        assert await sim.start(name, sim.node(name).groups.sync()) == []
        assert sim.node(name).groups.members("g") == [GroupMember(stays.pid, "again")]


@pytest.mark.long
@simulated(nodes=5, members=2)
async def test_nothing_is_sent_and_no_link_is_made_until_a_node_uses_groups(sim: Simulation) -> None:
    await sim.run_for(5)
    assert [sim.node(name).pending_calls() for name in sim.names] == [0] * 5
    assert not sim.node("n4").is_linked(sim.full("n5"))
    await member(sim, "n4")
    await sim.run_for(70)  # longer than an idle link lasts
    assert [sim.node(name).pending_calls() for name in sim.names] == [1, 1, 1, 4, 1]
    assert len(await pids(sim, "n5")) == 1, "the first use on a member finds its copy ready"


@pytest.mark.long
@pytest.mark.parametrize("cut_s", [10, KEEP_S + 10])
@simulated()
async def test_each_side_of_a_partition_has_its_own_members_and_after_it_all_have_all(
    sim: Simulation, cut_s: float
) -> None:
    left, gone, right = await member(sim, "n1"), await member(sim, "n3"), await member(sim, "n3")
    await sim.run_for(1)
    sim.isolate("n3")
    await sim.run_for(4)
    sim.node("n3").exit(gone.pid, "kill")
    new = await member(sim, "n3")
    assert await sim.start("n3", sim.node("n3").groups.sync()) == [sim.full("n1"), sim.full("n2")]
    assert (await pids(sim, "n2"), await pids(sim, "n3")) == ([left.pid], [right.pid, new.pid])
    await sim.run_for(cut_s)
    sim.heal()
    for _ in range(300):
        await sim.run_for(0.02)
        assert gone.pid not in await pids(sim, "n2"), "not even for a moment"
    assert [await pids(sim, name) for name in sim.names] == [[left.pid, right.pid, new.pid]] * 3


@simulated()
async def test_a_restarted_node_gets_the_members_and_its_old_ones_are_gone(sim: Simulation) -> None:
    stays, _ = await member(sim, "n1"), await member(sim, "n3")
    await sim.run_for(1)
    sim.kill("n3")
    sim.restart("n3")
    await sim.up("n3")
    await sim.run_for(3)
    assert [await pids(sim, name) for name in sim.names] == [[stays.pid]] * 3


@pytest.mark.long
@simulated(nodes=4, members=1)
async def test_restarts_of_a_peer_and_short_lived_members_leave_no_trace(sim: Simulation) -> None:
    async def cycle() -> None:
        await member(sim, "n4", f"of start {sim.boot('n4')}")
        await sim.run_for(0.1)
        sim.kill("n4")
        sim.restart("n4")
        await sim.up("n4")

    await member(sim, "n1")
    await cycle()
    await sim.run_for(5)
    before = entries_in(sim.node("n1").registry)
    for _ in range(5):
        await cycle()
        sim.node("n2").exit((await member(sim, "n2", f"{sim.now}")).pid, "kill")
    await sim.run_for(5)
    assert entries_in(sim.node("n1").registry) == before
    stores: list[Any] = [sim.node(name).store for name in ("n1", "n2", "n3")]
    assert sum(len(store._member_service._relayed) for store in stores) <= 4, (
        "only requests of its last start"
    )
    await member(sim, "n4")
    await sim.run_for(1)
    sim.kill("n4")
    await sim.run_for(KEEP_S + 5)
    assert entries_in(sim.node("n1").registry) < before


@simulated(nodes=1)
async def test_wrong_arguments_change_nothing(sim: Simulation) -> None:
    groups, ref, dead = sim.node("n1").groups, await box(sim, "n1"), await box(sim, "n1")
    sim.node("n1").exit(dead.pid, "kill")
    await sim.run_for(0.1)
    cases: list[tuple[type[Exception], Any, dict[str, Any]]] = [
        (NotLocal, dead, {}),
        (NotLocal, Pid("b@b:1", 1, 1), {}),
        (TypeError, "a name", {}),
        (TypeError, sim.node("n1").named("x"), {}),
        (ConfigError, ref, {"backlog": 0}),
        (ConfigError, ref, {"when_behind": "wait"}),
        (EncodeError, ref, {"metadata": object()}),
        (TooLarge, ref, {"metadata": bytes(20_000)}),
    ]
    for error, process, options in cases:
        with pytest.raises(error):
            groups.join("g", process, **options)
    assert await groups.names() == [] and groups.publish("g", 1) == 0 and groups.pick("g") is None
    assert await groups.pick_least_loaded("g") is None and not groups.leave("g", dead)


# Messages


@simulated()
async def test_every_member_gets_each_message_once_and_in_order(sim: Simulation) -> None:
    speaker, *others = [await member(sim, name) for name in sim.names for _ in range(150)]
    await sim.run_for(1)
    sent = await on(
        sim, "n2", lambda node: [node.groups.publish("g", number, exclude=speaker) for number in range(5)]
    )
    await sim.run_for(1)
    assert sent == [449] * 5 and await items(speaker) == []
    assert [await items(ref) for ref in others] == [[0, 1, 2, 3, 4]] * 449


@simulated()
async def test_a_message_that_cannot_be_encoded_reaches_nobody(sim: Simulation) -> None:
    here, _ = await member(sim, "n1"), await member(sim, "n2")
    await sim.run_for(1)
    with pytest.raises(EncodeError):
        sim.node("n1").groups.publish("g", object())
    assert await items(here) == []


@simulated()
async def test_a_slow_member_misses_messages_or_exits_and_the_others_get_all(sim: Simulation) -> None:
    slow, strict = await member(sim, "n2", backlog=3), await member(sim, "n2", backlog=3, when_behind="exit")
    quick = await member(sim, "n2")
    for ref in (slow, strict):
        ref.cast(Box.nap, 5)
    await sim.run_for(1)
    await on(sim, "n1", lambda node: [node.groups.publish("g", number) for number in range(10)])
    await sim.run_for(0.1)
    assert await items(quick) == list(range(10)) and not alive(sim, strict)
    await sim.run_for(5)
    await on(sim, "n1", lambda node: node.groups.publish("g", "later"))
    await sim.run_for(0.1)
    assert await items(slow) == [0, 1, 2, Missed("g", 7), "later"]


@pytest.mark.parametrize("patient", [False, True])
@simulated(links=LinkConfig(high_water_bytes=100_000))
async def test_a_full_send_queue_costs_only_the_members_of_its_node_or_the_time_of_a_patient_publisher(
    sim: Simulation, patient: bool
) -> None:
    near, far = await member(sim, "n1"), await member(sim, "n2")
    await sim.run_for(1)

    async def publish() -> None:
        groups = sim.node("n1").groups
        for _ in range(100):
            _ = (
                await groups.publish_patiently("g", bytes(10_000))
                if patient
                else groups.publish("g", bytes(10_000))
            )
        await asyncio.sleep(1)
        groups.publish("g", b"last")
        await asyncio.sleep(1)

    await sim.start("n1", publish())
    got = await items(far)
    missed = [item.count for item in got if isinstance(item, Missed)]
    assert len(await items(near)) == len(got) - len(missed) + sum(missed) == 101
    assert bool(missed) != patient


@simulated(nodes=1)
async def test_the_queue_of_a_group_is_bounded(sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fanout, "QUEUE_LIMIT", 2)
    refs = [await member(sim, "n1") for _ in range(200)]
    assert await on(sim, "n1", lambda node: [node.groups.publish("g", number) for number in range(4)]) == [
        200,
        200,
        0,
        0,
    ]
    sim.node("n1").groups.leave("g", refs[-1])
    assert await sim.start("n1", sim.node("n1").groups.publish_patiently("g", 4)) == 199
    await sim.run_for(0.1)
    assert await items(refs[0]) == [0, 1, Missed("g", 2), 4]


@simulated(exports=[Price])
async def test_a_topic_is_read_by_a_method_or_by_a_loop(sim: Simulation) -> None:
    ref = await box(sim, "n3")
    await on(sim, "n3", lambda node: node.groups.subscribe(PRICES, ref, Box.add))

    async def read() -> tuple[list[Price], int]:
        async with sim.node("n2").groups.subscribe(PRICES, backlog=2) as prices:
            await asyncio.sleep(2)
            return [await anext(prices) for _ in range(3)], prices.missed

    reading = sim.start("n2", read())
    await sim.run_for(1)
    await on(sim, "n1", lambda node: [node.groups.publish(PRICES, Price(cents)) for cents in range(3)])
    await sim.run_for(2)
    await on(sim, "n1", lambda node: node.groups.publish(PRICES, Price(3)))
    assert await reading == ([Price(0), Price(1), Price(3)], 1)
    await sim.run_for(1)
    assert await items(ref) == [Price(cents) for cents in range(4)]
    assert await pids(sim, "n1", "prices") == [ref.pid]
    wrong: Any = 5
    with pytest.raises(TypeError, match="nothing was sent"):
        sim.node("n1").groups.publish(PRICES, wrong)


@simulated(nodes=1)
async def test_subscribers_and_watches_end_with_their_node(sim: Simulation) -> None:
    node, ended = sim.node("n1"), list[str]()

    async def read(label: str, source: Any) -> None:
        async with source as entered:
            async for _ in entered:
                pass
        ended.append(label)

    sources: dict[str, Any] = {
        "topic": node.groups.subscribe(PRICES),
        "group": node.groups.watch("g"),
        "names": node.registry.watch(),
    }
    for label, source in sources.items():
        with pytest.raises(RuntimeError, match="async with"):
            await anext(source)
        sim.start("n1", read(label, source))
    await sim.run_for(1)
    await sim.stop("n1", drain_s=None)
    assert sorted(ended) == sorted(sources)


@simulated()
async def test_a_watch_reports_who_is_there_comes_changes_and_goes(sim: Simulation) -> None:
    changes: list[Change[GroupMember]] = []

    async def watch() -> None:
        async with sim.node("n1").groups.watch("g") as watched:
            async for change in watched:
                changes.append(change)  # noqa: PERF401 -- it is read meanwhile

    ref = await member(sim, "n3", metadata=1)
    sim.start("n1", watch())
    await sim.run_for(1)
    await member(sim, "n3", "g2")
    await on(sim, "n3", lambda node: node.groups.join("g", ref, metadata=2))
    await sim.run_for(1)
    sim.isolate("n3")
    await sim.run_for(5)
    sim.heal()
    await sim.run_for(5)
    sim.node("n3").exit(ref.pid, "kill")
    await sim.run_for(1)
    shown = [tuple(one and one.metadata for one in (change.before, change.now)) for change in changes]
    assert shown == [(None, 1), (1, 2), (2, None), (None, 2), (2, None)]


# Calls and picks


@simulated()
async def test_multi_call_returns_what_has_come_in_time_and_says_what_is_unknown(sim: Simulation) -> None:
    class Broken(Box):
        def place(self) -> str:
            raise ValueError("broken")

    good, slow = await member(sim, "n1"), await member(sim, "n2")
    broken = await sim.start("n3", sim.node("n3").start(Broken))
    await on(sim, "n3", lambda node: node.groups.join("g", broken))
    slow.cast(Box.nap, 10)
    results = await sim.start("n1", sim.node("n1").groups.multi_call("g", Box.place, timeout_s=1))
    assert results.values == {good.pid: "n1"}
    assert {pid: type(error) for pid, error in results.failed.items()} == {broken.pid: RemoteError}
    assert {pid: type(error) for pid, error in results.unknown.items()} == {slow.pid: CallTimeout}


@simulated()
async def test_all_nodes_pick_the_same_member_for_a_key_and_only_the_keys_of_one_that_leaves_move(
    sim: Simulation,
) -> None:
    refs = [await member(sim, name) for name in ("n1", "n2", "n2", "n2", "n3")]
    await sim.run_for(1)
    picks = [
        await on(sim, name, lambda node: [node.groups.pick("g", by=key) for key in range(1000)])
        for name in sim.names
    ]
    assert picks[0] == picks[1] == picks[2]
    assert all(150 < Counter(picks[0])[ref] < 250 for ref in refs)
    sim.node("n2").groups.leave("g", refs[1])
    moved = {
        before for key, before in enumerate(picks[0]) if sim.node("n2").groups.pick("g", by=key) != before
    }
    assert moved == {refs[1]}
    assert {sim.node("n2").groups.pick("g") for _ in range(100)} == set(refs) - {refs[1]}


@simulated()
async def test_the_least_loaded_member_is_picked_among_the_nodes_that_answer(sim: Simulation) -> None:
    refs = [await member(sim, name) for name in ("n1", "n2", "n2", "n3")]
    for ref, load in zip(refs, (2, 3, 1, 0), strict=True):
        for _ in range(load):
            ref.cast(Box.nap, 30)
    await sim.run_for(1)
    groups = sim.node("n1").groups
    assert await sim.start("n1", groups.pick_least_loaded("g")) == refs[3]
    sim.pause("n3")
    assert await sim.start("n1", groups.pick_least_loaded("g")) == refs[2]


# Found by reviews


async def where() -> str:
    return "here"


@simulated(nodes=5, members=2, exports=[where])
async def test_the_first_call_to_a_node_itself_makes_a_link_and_is_served(sim: Simulation) -> None:
    results = await sim.start("n4", sim.node("n4").multicall([sim.full("n5")], where))
    assert list(results.values.values()) == ["here"]


@pytest.mark.long
@pytest.mark.parametrize("new", ["n3", "n5"])
@simulated(nodes=5, members=2)
async def test_a_node_that_has_just_started_has_all_members_after_one_sync(sim: Simulation, new: str) -> None:
    refs = [await member(sim, name) for name in ("n1", "n4")]
    await sim.stop(new)
    sim.restart(new)
    node = await sim.up(new)
    assert await sim.start(new, node.groups.sync()) == []
    assert await pids(sim, new) == [ref.pid for ref in refs]


@simulated()
async def test_sync_on_a_new_node_names_the_nodes_that_it_was_given_and_cannot_reach(sim: Simulation) -> None:
    await sim.stop("n3")
    sim.isolate("n3")
    sim.restart("n3")
    node = await sim.up("n3")
    assert await sim.start("n3", node.groups.sync(timeout_s=1)) == [sim.full("n1"), sim.full("n2")]


@simulated(nodes=4, members=1)
async def test_sync_does_not_wait_for_a_node_that_is_no_member_any_more(sim: Simulation) -> None:
    await member(sim, "n4")
    await sim.start("n1", sim.node("n1").groups.sync())
    sim.crash("n4")
    await sim.run_for(10)
    assert await sim.start("n1", sim.node("n1").groups.sync()) == []


@simulated(nodes=2)
async def test_members_are_visible_although_they_change_faster_than_they_are_copied(
    sim: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replicator, "PAGES", 1)
    quiet, busy = await member(sim, "n2", "quiet"), [await member(sim, "n2") for _ in range(10)]

    async def churn() -> None:
        for number in itertools.count():
            for ref in busy:
                sim.node("n2").groups.join("g", ref, metadata=[number, bytes(16_000)])
            await asyncio.sleep(0.02)

    sim.link("n2", "n1").latency_s = 0.05
    churning = sim.start("n2", churn())
    sim.reset("n1", "n2")
    await sim.run_for(3)
    assert await pids(sim, "n1", "quiet") == [quiet.pid]
    churning.cancel()


@simulated()
async def test_a_full_send_queue_hides_no_members(sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    def busy(*args: object) -> None:
        raise Busy("the send queue is full")

    first = await member(sim, "n2")
    await sim.start("n1", sim.node("n1").groups.sync())
    with monkeypatch.context() as patch:
        patch.setattr(sim.node("n1").lowlevel.kernel.remote, "request", busy)
        second = await member(sim, "n2")
        await sim.run_for(3)
        assert await pids(sim, "n1") == [first.pid, second.pid]


@simulated(links=LinkConfig(message_limit_bytes=2_000_000))
async def test_a_message_over_the_limit_of_a_link_is_missed_there_and_only_by_who_was_a_member(
    sim: Simulation,
) -> None:
    near, far = await member(sim, "n1"), await member(sim, "n2")
    await sim.run_for(1)
    assert await on(sim, "n1", lambda node: node.groups.publish("g", bytes(3_000_000))) == 1
    await sim.run_for(1)
    late = await member(sim, "n2")
    await sim.run_for(1)
    await on(sim, "n1", lambda node: node.groups.publish("g", "small"))
    await sim.run_for(1)
    assert (len(await items(near)), await items(far), await items(late)) == (
        2,
        [Missed("g", 1), "small"],
        ["small"],
    )


@simulated(nodes=1)
async def test_queued_messages_keep_no_list_of_members_each(sim: Simulation) -> None:
    groups, refs = sim.node("n1").groups, [await member(sim, "n1") for _ in range(300)]
    before = entries_in(groups)
    for number in range(100):
        groups.leave("g", refs[0])
        groups.publish("g", number)
        groups.join("g", refs[0])
    assert entries_in(groups) - before < 2000
    await sim.run_for(1)
    assert (await items(refs[0]), await items(refs[1])) == ([], list(range(100)))


@simulated(exports=[Price])
async def test_joining_again_keeps_the_method_of_a_subscription(sim: Simulation) -> None:
    groups, ref = sim.node("n1").groups, await box(sim, "n1")
    groups.subscribe(Topic(object, "g"), ref, Box.add_twice)
    groups.join("g", ref, metadata="away")
    groups.publish("g", 1)
    assert await items(ref) == [1, 1]


@simulated()
async def test_a_closed_node_has_no_members_and_ends_a_sync(sim: Simulation) -> None:
    await member(sim, "n2")
    groups = sim.node("n1").groups
    await sim.start("n1", groups.sync())
    sim.hold("n2", "n1")

    async def sync() -> None:
        with pytest.raises(StoreStopped):
            await groups.sync(timeout_s=None)

    syncing = sim.start("n1", sync())
    await sim.run_for(0.1)
    await sim.start("n1", sim.node("n1").registry.lowlevel.close())
    await syncing
    assert (groups.members("g"), groups.publish("g", 1)) == ([], 0)


@pytest.mark.long
@pytest.mark.parametrize("lie", ["another name", "a false cursor", "no progress", "a false load"])
@simulated()
async def test_one_wrong_message_of_a_peer_does_no_lasting_harm(sim: Simulation, lie: str) -> None:
    await member(sim, "n2")
    groups, (_, two, three) = sim.node("n1").groups, map(sim.node, sim.names)
    await sim.start("n1", groups.sync())
    await sim.run_for(0.1)
    honest, calls = dict(two.lowlevel.kernel.services), list[float]()
    own = two.registry.lowlevel.replicator.own
    if lie == "another name":
        args = (sim.full("n1"), list(own.cursor), True)
        await on(
            sim,
            "n3",
            lambda _: three.lowlevel.kernel.request(
                node_itself(two.name), Request(replicator.CHANGES, args, {}, None)
            ),
        )
    elif lie == "a false cursor":
        two.lowlevel.kernel.services[replicator.CURSOR] = lambda request: request.reply(
            [two.lowlevel.creation, 10**9, 0]
        )
        assert await sim.start("n1", groups.sync(timeout_s=1)) == [two.name]
    elif lie == "a false load":
        two.lowlevel.kernel.services[fanout.LOAD] = lambda request: request.reply([-1, "x"])
        assert await sim.start("n1", groups.pick_least_loaded("g")) == groups.pick("g")
    else:

        def hasty(request: Request) -> None:
            calls.append(sim.now)
            honest[replicator.CHANGES](Request("", (*request.args[:2], False), {}, request.caller))

        two.lowlevel.kernel.services[replicator.CHANGES] = hasty
        await member(sim, "n2", "another")
    await sim.run_for(1)
    two.lowlevel.kernel.services.update(honest)
    await member(sim, "n2")
    await sim.run_for(10)
    assert len(await pids(sim, "n1")) == 2 and await sim.start("n1", groups.sync()) == [] and len(calls) < 100


@simulated(nodes=2)
async def test_sync_returns_only_with_the_metadata_that_was_set_before_or_a_later_one(
    sim: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replicator, "PAGES", 1)
    here, there, refs = (
        sim.node("n1").groups,
        sim.node("n2").groups,
        [await member(sim, "n2") for _ in range(30)],
    )
    await sim.start("n1", here.sync())
    sim.link("n2", "n1").latency_s = 0.05

    async def change() -> None:
        for number in range(2):
            for ref in refs:
                there.join("g", ref, metadata=[number, bytes(16_000)])
            await asyncio.sleep(0.1)

    sim.start("n2", change())
    assert await sim.start("n1", here.sync()) == []
    assert None not in [one.metadata for one in here.members("g")]


@simulated(nodes=2)
async def test_an_impatient_sync_does_not_spoil_look_ups(sim: Simulation) -> None:
    async def look() -> list[object]:
        await groups.sync(timeout_s=0)
        return await groups.names()

    groups = sim.node("n1").groups
    await sim.start("n1", groups.sync())
    sim.link("n2", "n1").latency_s = 0.05
    await member(sim, "n2")
    assert await sim.start("n1", look()) == ["g"]


@simulated()
async def test_a_watch_that_is_catching_up_ends_quietly_with_its_node(sim: Simulation) -> None:
    async def watch() -> None:
        async with sim.node("n1").groups.watch("g") as changes:
            async for _ in changes:
                pass

    await member(sim, "n2")
    watching = sim.start("n1", watch())
    await sim.run_for(1)
    sim.pause("n3")
    sim.kill("n2")
    await sim.run_for(0.1)
    await sim.start("n1", sim.node("n1").registry.lowlevel.close())
    await watching


@pytest.mark.long
@simulated(nodes=5, members=2)
async def test_a_hidden_node_gets_no_rows_until_it_uses_groups_and_then_takes_part(sim: Simulation) -> None:
    first = await member(sim, "n4")
    await sim.stop("n5")
    sim.configure("n5", topology="hidden")
    sim.restart("n5")
    hidden = await sim.up("n5")
    await member(sim, "n1", "on a voter")
    await sim.run_for(2)
    assert hidden.registry.lowlevel.row_count() == 0
    second = await member(sim, "n5")
    await sim.run_for(2)
    assert await pids(sim, "n4") == await pids(sim, "n5") == [first.pid, second.pid]
