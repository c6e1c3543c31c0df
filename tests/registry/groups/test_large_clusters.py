"""Groups and available names keep their promises when the cluster has left the mesh. Here, it does so with seven nodes."""

import asyncio
from itertools import pairwise

import pytest

from quorate import LinkConfig, Missed, Topic, Topology
from quorate.registry.groups import replicator, stream_machine
from quorate.registry.groups.copies import KEEP_S
from quorate.registry.groups.ring import Routes, position

from .support import Box, alive, entries_in, member, merge, on, owner, simulated

LARGE = {"nodes": 14, "members": 11}


@pytest.fixture(autouse=True)
def small_mesh(monkeypatch):
    monkeypatch.setattr(replicator, "MESH_LIMIT", 6)


async def everywhere(sim, names=()):
    refs = {name: await member(sim, name) for name in names or sim.names}
    await sim.run_for(1)
    return refs


def seen_by(sim, name, group="g"):
    return {sim.short(one.pid.node) for one in sim.node(name).groups.members(group)}


def neighbours(sim, name):
    return [
        sim.short(one) for one in sim.node(name).registry.lowlevel.replicator.far.overlay.ring.neighbours()
    ]


async def items(sim, ref):
    return await sim.start(sim.short(ref.pid.node), ref.call(Box.read))


def a_way(sim):
    """A sender, the next node on its way, and a receiver behind that. None of them votes."""
    plain = sim.names[3:]
    for sender in plain:
        near = neighbours(sim, sender)
        routes = Routes(sim.full(sender), map(sim.full, near))
        for receiver in plain:
            hop = sim.short(routes.hop(sim.full(receiver)))
            if hop in plain and receiver not in (sender, *near) and hop != sender:
                return sender, hop, receiver
    raise AssertionError("all are neighbours")


async def publish_slowly(sim, name, count):
    for number in range(count):
        await on(sim, name, lambda node, number=number: node.groups.publish("g", number))
        await sim.run_for(0.05)


@pytest.mark.long
@simulated(**LARGE)
async def test_rows_and_messages_reach_all_over_the_links_of_neighbours_and_then_it_is_quiet(sim):
    refs = await everywhere(sim)
    assert all(seen_by(sim, name) == set(sim.names) for name in sim.names)
    assert await on(sim, "n9", lambda node: node.groups.publish("g", "hello", exclude=refs["n5"])) == 13
    await on(sim, "n6", lambda node: node.groups.leave("g", refs["n6"]))
    await sim.run_for(5)
    for name in sim.names[3:]:
        assert seen_by(sim, name) == set(sim.names) - {"n6"}
        assert await items(sim, refs[name]) == ([] if name in ("n5", "n6") else ["hello"])
        assert {sim.short(one) for one in sim.node(name).nodes()} <= {*neighbours(sim, name), *sim.keepers}

    passed = []
    for name in sim.names:
        sim.node(name).lowlevel.kernel.services["groups.pass"] = passed.append
    await sim.run_for(15)
    assert passed == []


@pytest.mark.long
@simulated(**LARGE)
async def test_sync_and_subscribe_keep_their_promises(sim):
    topic = Topic(int, "numbers")

    async def listen():
        async with sim.node("n7").groups.subscribe(topic) as messages:
            assert messages.unreached == []
            for name in sim.names:  # for the others, this is their first use of groups
                assert await on(sim, name, lambda node: node.groups.publish(topic, 1)) == 1
                assert await anext(messages) == 1

    await sim.start("n7", listen())
    for name in sim.names:
        await member(sim, name, metadata=bytes(10_000))
        assert await sim.start("n8", sim.node("n8").groups.sync()) == []
        assert name in seen_by(sim, "n8")

    sim.pause("n12", 2)
    assert sim.full("n12") in await sim.start("n8", sim.node("n8").groups.sync(timeout_s=1))


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("fault", ["kill", "isolate", "stop"])
@simulated(**LARGE)
async def test_the_end_of_a_node_on_the_way_costs_the_others_no_message_and_no_member(sim, fault):
    refs = await everywhere(sim)
    victim = next(name for name in neighbours(sim, "n9") if name not in sim.keepers)
    left = []

    async def watch():
        async with sim.node("n9").groups.watch("g") as changes:
            async for change in changes:
                left.extend([] if change.now else [sim.short(change.before.pid.node)])

    watching = sim.start("n9", watch())
    publishing = asyncio.ensure_future(publish_slowly(sim, "n9", 100))
    await sim.run_for(1)
    await sim.stop(victim) if fault == "stop" else getattr(sim, fault)(victim)
    await publishing
    await sim.run_for(5)
    for name in [name for name in sim.names if name != victim]:
        assert await items(sim, refs[name]) == list(range(100))
        assert seen_by(sim, name) == set(sim.names) - {victim}
    assert left == [victim]
    watching.cancel()


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("side", [["n1", "n4", "n6", "n8", "n10", "n12", "n14"], ["n5", "n13"]])
@simulated(**LARGE)
async def test_both_sides_of_a_partition_work_without_the_store_and_agree_after_it(sim, side):
    refs = await everywhere(sim)
    rest = [name for name in sim.names if name not in side and name not in ("n2", "n3")]
    for name in ("n2", "n3"):
        sim.kill(name)
    await sim.run_for(10)
    for name in side:
        for other in rest:
            sim.cut(name, other)
    await sim.run_for(12)
    owners = []
    for names in (side, rest):
        await member(sim, names[-1], "new")
        owners.append(await owner(sim, names[-1], "name", scope="available", merge=merge))
        await on(sim, names[1], lambda node, names=names: node.groups.publish("g", names[1]))
    await sim.run_for(2)
    for names in (side, rest):
        for name in names:
            assert (seen_by(sim, name), seen_by(sim, name, "new")) == (set(names), {names[-1]})
            assert await items(sim, refs[name]) == [names[1]]

    sim.heal()
    await sim.run_for(10)
    assert all(seen_by(sim, name) == {*side, *rest} for name in side + rest)
    assert sorted(alive(sim, ref) for ref in owners) == [False, True]


@pytest.mark.long
@simulated(**LARGE)
async def test_no_message_is_lost_or_overtaken_while_the_cluster_leaves_the_mesh_and_returns(sim):
    few, others = sim.names[:5], sim.names[5:]
    for name in others:
        await sim.stop(name)
    refs = await everywhere(sim, few)
    peer = sim.node("n4").registry.lowlevel.replicator._peers[sim.full("n5")]
    publishing = asyncio.ensure_future(publish_slowly(sim, "n4", 300))
    assert not peer.far
    for name in others:
        sim.restart(name)
    await sim.run_for(3)
    assert peer.far
    for name in others:
        await sim.stop(name)
    await publishing
    await sim.run_for(3)
    assert not peer.far and not sim.node("n4").registry.lowlevel.replicator.is_far(peer.name)
    for name in few:
        assert (await items(sim, refs[name]), seen_by(sim, name)) == (list(range(300)), set(few))


@pytest.mark.long
@simulated(**LARGE)
async def test_a_node_that_does_not_confirm_misses_messages_or_delays_a_patient_publisher(sim):
    refs = await everywhere(sim, ["n5", "n9"])

    async def patiently():
        for number in range(50):
            await sim.node("n9").groups.publish_patiently("g", number)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stream_machine, "WINDOW", 10)
        await sim.start("n9", patiently())
        await sim.run_for(1)
        await on(sim, "n9", lambda node: [node.groups.publish("g", number) for number in range(50, 80)])
        await sim.run_for(1)
        await on(sim, "n9", lambda node: node.groups.publish("g", "last"))
        await sim.run_for(1)
    assert await items(sim, refs["n5"]) == [*range(60), Missed("g", 20), "last"]


@pytest.mark.long
@simulated(**LARGE)
async def test_nodes_off_the_ring_are_followed_directly_and_a_topology_is_obeyed(sim):
    await sim.stop("n14")
    sim.configure("n14", topology=Topology(allows=lambda here, there: there.name != sim.full("n5")))
    sim.restart("n14")
    await (await sim.up("n14")).ready()
    await everywhere(sim)
    await sim.run_for(2)
    for name in sim.names:
        assert seen_by(sim, name) == set(sim.names) - {{"n5": "n14", "n14": "n5"}.get(name)}


@pytest.mark.long
@pytest.mark.nightly
@simulated(**LARGE)
async def test_a_restarted_node_has_its_new_members_and_one_that_has_left_leaves_no_trace(sim):
    await everywhere(sim)
    sim.kill("n10")
    sim.restart("n10")
    await (await sim.up("n10")).ready()
    again = await member(sim, "n10")
    assert await sim.start("n5", sim.node("n5").groups.sync()) == []
    assert [one.pid for one in sim.node("n5").groups.members("g") if one.pid.node == again.pid.node] == [
        again.pid
    ]

    before, root = (
        entries_in(sim.node("n5").registry.lowlevel.replicator),
        sim.node("n5").registry.lowlevel.replicator,
    )
    sim.kill("n10")
    await sim.run_for(KEEP_S + 20)
    assert sim.full("n10") not in {*root._peers, *root.far._far} and entries_in(root) < before


@pytest.mark.long
@simulated(**LARGE)
async def test_equal_messages_all_arrive_and_so_do_those_just_before_a_close(sim):
    refs = await everywhere(sim)
    for _ in range(3):
        await on(sim, "n9", lambda node: node.groups.publish("g", None))
        await sim.run_for(1)
    await on(sim, "n9", lambda node: [node.groups.publish("g", number) for number in range(1000)])
    await sim.stop("n9", drain_s=None)
    for name in ("n4", "n5", "n14"):
        assert await items(sim, refs[name]) == [None] * 3 + list(range(1000))


@pytest.mark.long
@simulated(**LARGE, store="sql")
async def test_nodes_on_the_way_that_fail_one_after_the_other_cost_no_message(sim):
    def way(at, to, dead):
        while True:
            living = [sim.full(name) for name in neighbours(sim, at) if name not in dead]
            if (hop := sim.short(Routes(sim.full(at), living).hop(sim.full(to)))) in (at, to):
                return
            yield (at := hop)

    await everywhere(sim)
    sender, receiver, *victims = next(
        (a, b, first, second, third)
        for a in sim.names
        for b in sim.names
        for first in way(a, b, [])
        for second in way(a, b, [first])
        for third in way(a, b, [first, second])
    )
    ref = await member(sim, receiver)
    await sim.run_for(1)
    publishing = asyncio.ensure_future(publish_slowly(sim, sender, 240))
    for victim in victims:
        sim.crash(victim)
        await sim.run_for(2.2)
    await publishing
    await sim.run_for(2)
    assert await items(sim, ref) == list(range(240))


@pytest.mark.long
@simulated(**LARGE)
async def test_a_slow_node_on_the_way_hides_nobody_and_costs_no_message(sim):
    refs = await everywhere(sim)
    sender, slow, receiver = a_way(sim)
    for name in set(sim.names) - {slow}:
        sim.link(name, slow).bandwidth_bytes_s = 1e5
    messages = [bytes([number]) * 20_000 for number in range(120)]
    for message in messages:
        await on(sim, sender, lambda node, message=message: node.groups.publish("g", message))
        await sim.run_for(0.1)
    await member(sim, sender, "other")  # the others owe a confirmation, which waits behind the messages
    for _ in range(15):
        await sim.run_for(1)
        assert seen_by(sim, sender) == set(sim.names)
    assert await items(sim, refs[receiver]) == messages


@pytest.mark.long
@simulated(**LARGE, links=LinkConfig(relay=False))
async def test_a_cut_link_that_nobody_relays_harms_no_third_node(sim):
    refs = await everywhere(sim)
    circle = sorted(sim.names, key=lambda name: position(sim.full(name)))
    ends = next(pair for pair in pairwise(circle) if set(pair).isdisjoint(sim.keepers))
    others = [name for name in sim.names if name not in ends]
    sim.cut(*ends)
    await sim.run_for(20)
    for name in others:
        await on(sim, name, lambda node, name=name: node.groups.publish("g", name))
    await sim.run_for(10)
    assert all(seen_by(sim, name) == set(sim.names) for name in others)
    for end in ends:
        assert sorted(await items(sim, refs[end])) == sorted(others)


@pytest.mark.long
@simulated(**LARGE)
async def test_the_last_messages_of_a_node_that_stops_pass_a_node_that_has_just_crashed(sim):
    refs = await everywhere(sim)
    sender, hop, _ = a_way(sim)
    sim.crash(hop)
    await publish_slowly(sim, sender, 3)
    await sim.stop(sender)
    await sim.run_for(1)
    for name in set(sim.names) - {sender, hop}:
        assert await items(sim, refs[name]) == [0, 1, 2]


@pytest.mark.long
@simulated(**LARGE)
async def test_a_large_message_on_slow_links_is_sent_once_and_hides_nobody(sim):
    await everywhere(sim)
    to = next(name for name in sim.names[4:] if name != "n9" and name not in neighbours(sim, "n9"))
    ref, message = await member(sim, to, "large"), bytes(range(250)) * 12_000
    await sim.run_for(1)
    for name in sim.names:
        for other in set(sim.names) - {name}:
            sim.link(name, other).bandwidth_bytes_s = 1e6
    before = sim.stats().bytes
    await on(sim, "n9", lambda node: node.groups.publish("large", message))
    for _ in range(10):
        await sim.run_for(1)
        assert all(len(seen_by(sim, name)) == len(sim.names) for name in sim.names)
    assert await items(sim, ref) == [message] and sim.stats().bytes - before < 5 * len(message)


@pytest.mark.long
@simulated(**LARGE)
async def test_many_rows_do_not_outlast_a_sync(sim):
    ref = (await everywhere(sim))["n9"]
    await on(
        sim, "n9", lambda node: [node.groups.join(one, ref, metadata=bytes(10_000)) for one in range(300)]
    )
    for name in ("n4", "n5", "n14"):
        assert await sim.start(name, sim.node(name).groups.sync(timeout_s=1)) == []
        assert seen_by(sim, name, 299) == {"n9"}


@pytest.mark.long
@simulated(**LARGE)
async def test_a_member_that_returns_as_a_hidden_node_is_followed_directly(sim):
    await everywhere(sim)
    sim.kill("n14")
    await sim.run_for(5)
    sim.configure("n14", topology="hidden")
    sim.restart("n14")
    await (await sim.up("n14")).ready()
    await member(sim, "n14", "new")
    await sim.run_for(10)
    assert all(seen_by(sim, name, "new") == {"n14"} for name in sim.names)
