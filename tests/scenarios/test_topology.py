"""Who links with whom. In each cluster, n1 is the voter and the others are members."""

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest

from quorate import (
    ConfigError,
    GenServer,
    LinkConfig,
    Name,
    Node,
    NodeDown,
    NodeInfo,
    NodeLost,
    NotConnected,
    Process,
    Singleton,
    Topology,
    idempotent,
)
from quorate.cli.node_command import _topology
from quorate.core import pack
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.topology.keeper import TopologyKeeper

LINKS = replace(LinkConfig.lan(), idle_s=1.0, discovery_s=0.25)
TIERS = Topology.by_role(("web", "jobs"))


class Echo(GenServer):
    def echo(self, value: int) -> int:
        return value


class Count(Singleton[int]):
    total = 0

    def take_over(self, state: int | None) -> None:
        self.total = 0 if state is None else state + 100  # shows each interruption

    def hand_over(self) -> int:
        return self.total

    @idempotent
    def read(self) -> tuple[int, str]:
        return self.total, self.pid.node

    def add(self) -> None:
        self.total += 1


async def nothing() -> None:
    pass


def never(here: NodeInfo, there: NodeInfo) -> bool:
    return False


@asynccontextmanager
async def cluster(*settings: dict[str, Any], listed: int = 0) -> AsyncIterator[tuple[Simulation, list[Node]]]:
    count = len(settings)
    exports = [Echo, Count, nothing]
    async with Simulation(nodes=count, members=count - 1, exports=exports, links=LINKS, start=False) as sim:
        for name, own in zip(sim.names, settings, strict=True):
            sim.configure(name, **own)
            sim.restart(name)
            await sim.up(name)
            await sim.node(name).ready()
        await sim.run_for(1.0)
        nodes = [sim.node(name) for name in sim.names]
        assert [len(node.members()) for node in nodes] == [listed or count] * count
        yield sim, nodes


@pytest.mark.long
def test_a_full_mesh_keeps_members_linked_and_leaves_out_a_hidden_one() -> None:
    async def main() -> None:
        mesh = {"topology": "full-mesh"}
        async with cluster(mesh, mesh, mesh, {}, {"topology": "hidden"}, listed=4) as (sim, nodes):
            voter, a, b, plain, hidden = nodes
            lost = list[object]()
            plain.on_nodes(lambda event: lost.append(event) if isinstance(event, NodeLost) else None)
            assert await (await hidden.start_on(a.name, Echo)).call(Echo.echo, 1) == 1
            await sim.run_for(4.0)
            assert a.nodes() == [voter.name, b.name, plain.name]
            assert (hidden.nodes(), lost) == ([voter.name], [])

            sim.crash("n4")
            await sim.run_for(20.0)
            assert a._layer is not None and len(a._layer._dialing) == 2, "a node that has left is not dialled"
            sim.restart("n4")
            await sim.run_for(3.0)
            assert a.nodes() == [voter.name, b.name, plain.name]

    simulate(main)


def test_a_mesh_does_not_give_up_a_link_that_the_program_keeps() -> None:
    async def main() -> None:
        async with cluster({}, {"topology": "full-mesh"}, {}) as (sim, (_, a, b)):
            await a.connect(b.name)
            sim.crash("n3")
            await sim.run_for(12.0)
            sim.configure("n3", topology="hidden")
            sim.restart("n3")
            await sim.run_for(4.0)
            assert b.name in a.nodes()

    simulate(main)


@pytest.mark.parametrize("refuser", ["caller", "caller, in the handshake", "callee"])
def test_everything_towards_a_forbidden_node_fails_promptly(refuser: str) -> None:
    async def main() -> None:
        caller = {"topology": never} if refuser != "callee" else {}
        callee = {"caller": {}, "callee": {"topology": never}}.get(refuser, {"topology": "hidden"})
        listed = 2 if "handshake" in refuser else 3
        async with cluster({"topology": never}, caller, callee, listed=listed) as (sim, (voter, a, b)):
            echo = a.ref((await b.start(Echo)).pid, Echo)
            if refuser == "caller":
                sim.pause("n3")  # as behind a firewall: a dial would get no answer
            began = sim.now
            for attempt in (
                lambda: echo.call(Echo.echo, 1),
                lambda: a.start_on(b.name, Echo),
                lambda: a.tasks.on(b.name).run(nothing),
                lambda: a.connect(b.name),
            ):
                with pytest.raises(NotConnected, match=r"topology .* nothing was sent") as raised:
                    await attempt()
                assert isinstance(raised.value, NodeDown)

            async def linked(self: Process) -> None:
                self.link(echo.pid)
                await self.receive()

            assert (await a.down(a.spawn(linked))).reason == "noconnection"
            assert (await a.down(echo.pid)).reason == "noconnection"
            assert sim.now - began < 0.5
            assert a.nodes() == [voter.name]
            await a.store.get(b"x")  # links with the voter are not subject to a policy

    simulate(main)


def test_nodes_link_by_role_and_a_singleton_stays_where_its_state_cannot_follow() -> None:
    async def main() -> None:
        web, jobs = ({"roles": [role], "topology": TIERS} for role in ("web", "jobs"))
        async with cluster({"weight": 0}, web, web, jobs) as (sim, (voter, a, b, worker)):

            async def move(to: Node) -> None:
                await voter.singletons.move("x", to.name)
                await sim.run_for(3.0)

            ref = await voter.singleton(Name(Count, "x"))
            await move(worker)
            from_a = await a.singleton(Name(Count, "x"))
            total, where = await from_a.call(Count.read)
            assert where == worker.name

            await move(b)
            began = sim.now
            for method in (Count.add, Count.read):
                with pytest.raises(NotConnected, match=r"topology .* nothing was sent"):
                    await from_a.call(method)
            assert sim.now == began
            from_a.cast(Count.add)

            await move(a)
            assert await ref.call(Count.read) == (total + 100, b.name)
            assert "topology" in (b.singletons.status()[0].cannot_move or "")

            await b.drain(2.0)  # the state goes through the store, and the cast has waited
            await sim.run_for(3.0)
            assert await from_a.call(Count.read) == (total + 201, a.name)

    simulate(main)


def test_a_singleton_on_a_node_that_refuses_the_caller_fails_promptly() -> None:
    async def main() -> None:
        async with cluster({"weight": 0}, {"weight": 0}, {"topology": never}) as (_, (_, a, _)):
            ref = await a.singleton(Name(Count, "x"))
            with pytest.raises(NotConnected, match="does not allow a link with this node"):
                await ref.within(1.5).call(Count.add)

    simulate(main)


def test_a_repeated_call_does_not_claim_that_nothing_was_sent_if_an_earlier_attempt_was() -> None:
    async def main() -> None:
        web, jobs = ({"roles": [role], "topology": TIERS} for role in ("web", "jobs"))
        async with cluster({"weight": 0}, web | {"weight": 0}, web, jobs) as (sim, (voter, a, _, worker)):
            await voter.singleton(Name(Count, "x"))
            await voter.singletons.move("x", worker.name)
            await sim.run_for(3.0)
            ref = await a.singleton(Name(Count, "x"))
            await ref.call(Count.read)
            sim.pause("n4")
            with pytest.raises(NodeDown, match="outcome is unknown") as raised:
                await ref.within(30).call(Count.read)
            assert isinstance(raised.value.__cause__, NotConnected)

    simulate(main)


def test_a_function_that_raises_forbids_the_link_and_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    def rule(here: NodeInfo, there: NodeInfo) -> bool:
        return there.tags["team"] == here.zone

    async def main() -> None:
        own = {"topology": Topology(allows=rule, keeps=rule), "zone": "red"}
        async with cluster({}, own, {"tags": {"team": "red"}}, {}) as (_, (voter, a, red, other)):
            for here, there in ((a, other), (other, a)):
                with pytest.raises(NotConnected):
                    await here.start_on(there.name, Echo)
            assert a.nodes() == [voter.name, red.name] and a.health().ready

    with caplog.at_level(logging.ERROR, "quorate.links"):
        simulate(main)
    assert caplog.text.count("the topology raised an exception") == 1


@pytest.mark.parametrize("description", [b"", b"\xc1", pack([[1], "", {}, False]), pack([[], "", {}, 1])])
def test_a_peer_with_an_invalid_description_is_refused(description: bytes) -> None:
    keeper = TopologyKeeper(Topology(lambda here, there: True), NodeInfo("a@h:1"))
    assert not keeper.allows("b@h:2", description)
    assert keeper.allows("b@h:2", pack([[], "", {}, False, "a field of a later version"]))


def test_a_node_with_the_log_cannot_be_hidden() -> None:
    with pytest.raises(ConfigError, match="cannot be hidden"):
        TopologyKeeper(Topology.hidden(), NodeInfo("a@h:1", keeps_log=True))


@pytest.mark.parametrize("given", ["mesh", "roles:", "roles:web", "roles:a+b+c", 3, nothing])
def test_an_invalid_topology_is_refused(given: Any) -> None:
    with pytest.raises(ConfigError, match="topology"):
        Node("a@127.0.0.1:1", cookie="only-an-example-for-a-test", topology=given)


def test_the_command_reads_roles_and_imports_functions() -> None:
    web, jobs = (NodeInfo("a@h:1", frozenset([role])) for role in ("web", "jobs"))
    allows = _topology("roles:web+jobs, jobs+jobs").allows
    assert allows is not None
    assert [allows(web, jobs), allows(jobs, web), allows(jobs, jobs), allows(web, web)] == [
        True,
        True,
        True,
        False,
    ]
    assert _topology(f"{__name__}:never") == Topology(never)
