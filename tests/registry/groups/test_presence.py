"""Memberships that are tied to claims, lists by name, and whether a list is complete."""

import pickle
from dataclasses import asdict, dataclass
from typing import Any

import pytest

from quorate import (
    Change,
    Claim,
    ConfigError,
    GenServer,
    Group,
    GroupMember,
    Groups,
    NotLocal,
    Pid,
    Ref,
    Timing,
    Topic,
)
from quorate.core import pack, unpack
from quorate.jepsen_like import Simulation
from quorate.registry.groups import replicator
from quorate.registry.groups.group_machine import Copy, Cursor, OwnRows, decode_page, encode_page
from tests.planted.presence_plants import membership_outlives_its_claim

from .support import Box, alive, box, member, on, simulated

ONLINE = Group(Box, "online", metadata=str)
SCOPES = pytest.mark.parametrize("scope", ["strong", "available"])


async def register(sim: Simulation, node: str, name: str = "d", **options: Any) -> Claim:
    ref = await box(sim, node)
    return await sim.start(node, sim.node(node).registry.register(name, ref, **options))


async def join(sim: Simulation, claim: Claim, metadata: str = "", **options: Any) -> None:
    node = sim.short(claim.pid.node)
    await on(sim, node, lambda here: here.groups.join(ONLINE, claim, metadata=metadata or node, **options))


async def connect(sim: Simulation, node: str, name: str = "d", **options: Any) -> Claim:
    await join(sim, claim := await register(sim, node, name, replace=True, **options))
    return claim


def online(sim: Simulation, node: str) -> list[tuple[object, str]]:
    return [(one.name, one.metadata) for one in sim.node(node).groups.members(ONLINE)]


def ref_of(sim: Simulation, claim: Claim) -> Ref[Box]:
    return sim.node(sim.short(claim.pid.node)).ref(claim.pid, Box)


class Follower:
    """Keeps a list by name from the changes alone. `states` has that list whenever `complete` has changed."""

    def __init__(self, sim: Simulation, node: str, completeness: bool = False) -> None:
        self.online: dict[object, GroupMember[Box, str]] = {}
        self.changes: list[Change[GroupMember[Box, str]]] = []
        self.states: list[tuple[bool, list[object]]] = []
        self.task = sim.start(node, self._follow(sim, node, completeness))

    async def _follow(self, sim: Simulation, node: str, completeness: bool) -> None:
        async with sim.node(node).groups.watch(ONLINE, completeness=completeness) as changes:
            async for change in changes:
                if (one := change.now or change.before) is None:
                    assert completeness
                    self.states.append((changes.complete, list(self.online)))
                    continue
                self.changes.append(change)
                assert self.online.pop(one.name or one.pid, None) == change.before
                if change.now is not None:
                    self.online[one.name or one.pid] = change.now

    def pids(self) -> dict[object, Pid]:
        assert not self.task.done(), self.task.result()
        return {name: one.pid for name, one in self.online.items()}


@SCOPES
@pytest.mark.parametrize("end", ["replacement", "unregister", "exit", "leave"])
@simulated()
async def test_a_membership_ends_with_its_claim(sim: Simulation, scope: str, end: str) -> None:
    claim, node = await connect(sim, "n1", scope=scope, on_lost="notify"), sim.node("n1")
    await sim.start("n2", sim.node("n2").groups.sync())
    assert sim.node("n2").groups.members(ONLINE) == [GroupMember(claim.pid, "n1", "d")]
    if end == "replacement":
        await register(sim, "n2", scope=scope, replace=True)
    elif end == "unregister":
        await sim.start("n1", node.registry.unregister("d", scope=scope))
    elif end == "exit":
        node.exit(claim.pid, "kill")
    else:
        assert await on(sim, "n1", lambda _: [node.groups.leave(ONLINE, claim) for _ in "12"]) == [
            True,
            False,
        ]
    assert online(sim, "n1") == [] and alive(sim, ref_of(sim, claim)) == (end != "exit")
    await sim.run_for(0.2)
    assert online(sim, "n2") == [] and not node.groups._ties.by_serial


async def lose_the_lease(sim: Simulation, claim: Claim) -> None:
    sim.isolate(sim.short(claim.pid.node))
    await sim.start(sim.short(claim.pid.node), claim.lost())


@pytest.mark.long
@pytest.mark.parametrize("joins", ["before the loss", "after the loss", "after the regain"])
@simulated()
async def test_a_membership_returns_with_a_regained_name_and_with_its_options(
    sim: Simulation, joins: str
) -> None:
    claim, groups = await register(sim, "n3", on_lost="regain"), sim.node("n3").groups
    topic = Topic(int, "online")

    async def join_if(now: str) -> None:
        if joins == now:
            await on(sim, "n3", lambda _: groups.subscribe(topic, ref_of(sim, claim), Box.add_twice))
            await join(sim, claim, "kept")

    await join_if("before the loss")
    await lose_the_lease(sim, claim)
    await join_if("after the loss")
    assert online(sim, "n3") == [] and groups.publish(topic, 1) == 0
    sim.heal()
    await sim.run_for(6)
    await join_if("after the regain")
    await sim.run_for(0.1)
    assert online(sim, "n1") == [("d", "kept")]
    await on(sim, "n1", lambda node: node.groups.publish(topic, 2))
    await sim.run_for(0.1)
    assert (await ref_of(sim, claim).call(Box.read))[-2:] == [2, 2]
    assert await on(sim, "n3", lambda _: groups.leave(ONLINE, claim)), "the first claim still serves"


@simulated()
async def test_a_member_that_leaves_while_its_name_is_lost_does_not_return(sim: Simulation) -> None:
    claim = await connect(sim, "n3", on_lost="regain")
    await lose_the_lease(sim, claim)
    assert not sim.node("n3").groups.leave(ONLINE, claim.pid)
    sim.heal()
    await sim.run_for(6)
    assert await sim.start("n1", sim.node("n1").registry.whereis("d")) and online(sim, "n3") == []


@simulated()
async def test_the_loser_of_a_conflict_is_a_member_again_if_it_gets_the_name_back(sim: Simulation) -> None:
    async def fail(loser: Ref[Box], winner: Ref[Box]) -> None:
        await winner.call(Box.nap, 1)

    sim.isolate("n3")
    winner, loser = [await register(sim, node, scope="available", merge=fail) for node in ("n1", "n3")]
    await join(sim, loser)
    sim.heal()
    while loser.valid():
        await sim.run_for(0.05)
    assert online(sim, "n3") == []
    sim.node("n1").exit(winner.pid, "kill")
    await sim.run_for(2)
    assert loser.valid() and online(sim, "n2") == [("d", "n3")]


@pytest.mark.parametrize("on_lost", ["exit", "notify"])
@simulated()
async def test_a_claim_that_was_replaced_before_the_join_leaves_nothing(
    sim: Simulation, on_lost: str
) -> None:
    old = await register(sim, "n1", on_lost=on_lost)
    await register(sim, "n2", replace=True)
    await join(sim, old)
    assert online(sim, "n1") == [] and not sim.node("n1").groups._ties.by_serial


@simulated()
async def test_a_process_has_one_name_in_a_group_and_stays_tied_until_it_leaves(sim: Simulation) -> None:
    node, follower = sim.node("n1"), Follower(sim, "n2")
    ref = await member(sim, "n1", ONLINE, metadata="plain")
    first, second = [await sim.start("n1", node.registry.register(name, ref)) for name in "ab"]
    await sim.run_for(0.1)
    await join(sim, first)
    with pytest.raises(ConfigError, match="as 'a', so it cannot also join as 'b'"):
        await join(sim, second)
    assert not node.groups.leave(ONLINE, second)
    await on(sim, "n1", lambda _: node.groups.join(ONLINE, ref, metadata="updated"))
    await sim.run_for(0.1)
    assert online(sim, "n2") == [("a", "updated")] and follower.pids() == {"a": ref.pid}
    await sim.start("n1", node.registry.unregister("a"))
    await join(sim, second)
    assert online(sim, "n1") == [("b", "n1")]
    with pytest.raises(NotLocal):
        sim.node("n2").groups.join("other", second)


@simulated()
async def test_the_later_claim_is_the_member_although_the_end_of_the_earlier_one_comes_last(
    sim: Simulation,
) -> None:
    follower, groups = Follower(sim, "n1"), sim.node("n1").groups
    with membership_outlives_its_claim():  # as if the news of its end were delayed
        old = await connect(sim, "n3", on_lost="notify")
        new = await connect(sim, "n2")
    await sim.run_for(0.1)
    assert len(sim.node("n3").registry.lowlevel.replicator.own.groups) == 1
    assert online(sim, "n1") == [("d", "n2")] and sim.node("n3").groups.members(ONLINE, local=True) == []
    picks = {groups.pick(ONLINE, by=by) for by in [*range(20), *[None] * 20]}
    ref_of(sim, new).cast(Box.nap, 0.1)
    assert picks == {await sim.start("n1", groups.pick_least_loaded(ONLINE))} == {ref_of(sim, new)}
    assert (await sim.start("n1", groups.multi_call(ONLINE, Box.place))).values == {new.pid: "n2"}
    count = len(follower.changes)
    sim.node("n3").exit(old.pid, "kill")
    await sim.run_for(0.1)
    assert follower.pids() == {"d": new.pid} and len(follower.changes) == count


@pytest.mark.long
@pytest.mark.parametrize("mesh_limit", [24, 2])
@pytest.mark.parametrize("options", [{"on_lost": "regain"}, {"on_lost": "notify", "scope": "available"}])
def test_a_reconnect_during_a_cut_ends_online_on_all_nodes(
    options: dict[str, Any], mesh_limit: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    @simulated(nodes=4, members=1)
    async def run(sim: Simulation) -> None:
        followers = [Follower(sim, node) for node in sim.names]
        await connect(sim, "n3", **options)
        await sim.run_for(1)
        sim.isolate("n3")
        await sim.run_for(8)
        new = await connect(sim, "n4", **options)
        await sim.run_for(1)
        count = len(followers[0].changes)
        sim.heal()
        await sim.run_for(15)
        assert [one.pids() for one in followers] == [{"d": new.pid}] * 4
        assert len(followers[0].changes) == count, "the heal is no news on the side of the new connection"
        assert all(sim.node(node).groups.members(ONLINE).complete for node in sim.names)

    monkeypatch.setattr(replicator, "MESH_LIMIT", mesh_limit)
    run()


@pytest.mark.long
@simulated(nodes=4, members=1)
async def test_a_list_is_complete_only_while_the_node_sees_all_members_of_the_cluster(
    sim: Simulation,
) -> None:
    def complete() -> list[bool]:
        return [sim.node(node).groups.members(ONLINE).complete for node in ("n1", "n4")]

    assert await on(sim, "n1", lambda node: node.groups.members(ONLINE).complete) is False, (
        "it has not asked yet"
    )
    await connect(sim, "n2", "near")
    await connect(sim, "n4", "far", on_lost="regain")
    await sim.start("n1", sim.node("n1").groups.sync())
    near, far = Follower(sim, "n1", completeness=True), Follower(sim, "n4", completeness=True)
    await sim.run_for(5)
    both = (True, ["near", "far"])
    assert complete() == [True, True] and near.states == far.states == [both]
    sim.isolate("n4")
    await sim.run_for(10)
    assert complete() == [True, False] and sim.node("n4").groups.members(ONLINE, local=True).complete
    assert far.states[1:] == [(False, ["near", "far"])] and not far.online
    sim.heal()
    await sim.run_for(6)
    assert complete() == [True, True] and far.states[-1][0] and "near" in far.states[-1][1]
    await sim.stop("n3")
    await sim.run_for(0.5)
    assert complete() == [True, True]
    sim.restart("n3")
    await sim.start("n3", (await sim.up("n3")).ready())
    await sim.start("n3", sim.node("n3").groups.sync())
    await sim.run_for(0.2)
    assert complete() == [True, True] and sim.node("n3").groups.members(ONLINE).complete


@pytest.mark.long
@simulated(nodes=4, members=1, timing=Timing(session_ttl_s=10))
async def test_a_list_is_not_complete_while_a_member_of_the_cluster_is_silent(sim: Simulation) -> None:
    await connect(sim, "n4")
    follower = Follower(sim, "n1", completeness=True)
    await sim.run_for(0.5)
    sim.pause("n4")
    await sim.run_for(5)
    members = sim.node("n1").groups.members(ONLINE)
    assert (members, members.complete) == ([], False)
    sim.resume("n4")
    await sim.run_for(2)
    assert follower.states == [(True, ["d"]), (False, ["d"]), (True, ["d"])]


@pytest.mark.long
@simulated(store="sql")
async def test_the_list_of_an_idle_cluster_on_a_database_stays_complete(sim: Simulation) -> None:
    follower = Follower(sim, "n1", completeness=True)
    await sim.run_for(20)
    assert follower.states == [(True, [])]


class Lister(GenServer):
    def __init__(self, groups: Groups) -> None:
        self.groups = groups

    def members(self) -> list[GroupMember]:
        return self.groups.members(ONLINE)


@simulated(exports=[GroupMember])
async def test_a_member_has_a_ref_and_is_still_a_plain_value(sim: Simulation) -> None:
    claim = await connect(sim, "n1")
    [one] = sim.node("n1").groups.members(ONLINE)
    assert await one.ref.call(Box.place) == "n1"
    assert pickle.loads(pickle.dumps(one)) == one and list(asdict(one)) == ["pid", "metadata", "name"]
    lister = await sim.start("n1", sim.node("n1").start(Lister, sim.node("n1").groups))
    [sent] = await sim.start("n2", sim.node("n2").ref(lister.pid, Lister).call(Lister.members))
    assert sent == one and b"registry.groups.groups.GroupMember" in sim.node(
        "n1"
    ).lowlevel.kernel.codec.encode(one)
    with pytest.raises(AttributeError, match=r"node\.ref\(member\.pid"):
        _ = sent.ref
    with pytest.raises(TypeError, match="has metadata of <class 'str'>, not of <class 'NoneType'>"):
        sim.node("n1").groups.join(ONLINE, claim)
    with pytest.raises(TypeError, match="the class first"):
        Group("online", Box)  # type: ignore[arg-type]


@simulated()
async def test_a_namespace_lists_its_own_names(sim: Simulation) -> None:
    node = sim.node("n1")
    space = node.namespace("app")
    for name in ("d", ("d", 1)):
        space.groups.join(
            ONLINE, await sim.start("n1", space.registry.register(name, await box(sim, "n1"))), metadata=""
        )
    assert [one.name for one in space.groups.members(ONLINE)] == ["d", ("d", 1)]
    assert node.groups.members("app::online")[0].name == "app::d" and not node.groups.members(ONLINE)
    with pytest.raises(ConfigError, match="not in the namespace 'app'"):
        space.groups.join("g", await register(sim, "n1"))


@simulated()
async def test_a_process_that_exits_while_it_may_regain_leaves_no_trace(sim: Simulation) -> None:
    node = sim.node("n1")
    node.exit((await connect(sim, "n1", on_lost="regain")).pid, "kill")
    assert not node.groups._ties.by_serial and not node.registry.lowlevel.replicator.own.tied


def test_a_tied_row_is_a_plain_one_with_more_fields() -> None:
    """Release 0.7.0 reads the first seven fields of a row, and sends only those."""
    own, copy = OwnRows("a", 1), Copy("a", 1)
    own.add(b"g", Pid("a", 1, 1), b"m")
    own.add(b"g", Pid("a", 1, 2), b"m", name=b"sd", rank=7)
    *head, rows = unpack(encode_page(own.page(Cursor())))
    assert [len(row) for row in rows] == [7, 9]
    copy.apply(decode_page("a", pack([*head, [row[:7] for row in rows]])))
    assert [(row.metadata, row.name) for row in copy.groups[b"g"].values()] == [(b"m", b"")] * 2


def test_a_copy_that_is_filled_again_ends_with_one_row_for_each_name() -> None:
    own, copy = OwnRows("a", 1), Copy("a", 1)
    rows = [own.add(b"g", Pid("a", 1, serial), name=name, rank=1) for serial, name in ((1, b"x"), (2, b"y"))]
    copy.apply(own.page(Cursor()))
    for row in rows:
        own.remove(row)
    own.add(b"g", Pid("a", 1, 1), name=b"y", rank=2)
    copy.apply(own.page(Cursor()))
    copy.sweep(10)
    assert copy.tied == own.tied and copy.member_count == own.member_count == 1


@dataclass
class Firmware:
    version: int


@simulated()
async def test_the_type_of_the_metadata_needs_no_export(sim: Simulation) -> None:
    group, claim = Group(Box, "typed", metadata=Firmware), await register(sim, "n1")
    await on(sim, "n1", lambda node: node.groups.join(group, claim, metadata=Firmware(2)))
    await sim.start("n2", sim.node("n2").groups.sync())
    assert [one.metadata for one in sim.node("n2").groups.members(group)] == [Firmware(2)]
