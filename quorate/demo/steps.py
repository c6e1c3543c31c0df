"""The steps of the demo, with their checks. Each step continues from the state that the previous one has left.

The traffic between the nodes passes through this process. So no step may block the event loop while they run, as merging
or checking the history would.
"""

import asyncio
from collections import Counter as Tally
from collections.abc import Awaitable, Callable, Iterable

from quorate.jepsen_like.history import Op
from quorate.jepsen_like.workloads import PlannedOp, carry_out

from .scene import WAIT_S, Reading, Scene
from .workload import KEYS, NAMES

BURST = 100  # increments of one counter while it moves
STILL_S = 2.0  # without a move, before a step that expects none
CUT_S = 4.0  # longer than a session lasts without a renewal
LOOK_S = 0.1
VOTES_BEFORE_CUT = ["yes"] * 7 + ["no"] * 3
VOTES_DURING_CUT = ["yes"] * 4 + ["maybe"]
PROMISES = {
    "counters": "every counter: acknowledged <= value <= attempted",
    "replies": "no value was returned twice, and none came from old state",
    "fences": "no effect was accepted from a lower fence after a higher one",
    "claims": "no name ever had two owners at the same time",
    "errors": "every error was a documented one",
}
"""What the checkers of the history stand for."""


async def start_nodes(scene: Scene) -> None:
    await scene.start()
    pids = {machine.pid for machine in scene.cluster.machines.values()}
    leader = f"the leader is {await scene.leader()}"
    if scene.replicated:
        scene.check("three nodes run in three processes, each with its own data directory", len(pids) == 3)
        scene.check("they elect a leader, and each has a session", True, leader)
    else:
        scene.check(
            "three nodes run in three processes, and share a store", len(pids) == 3, scene.cluster.store.where
        )
        scene.check("each has a session, and one leads: it places the singletons", True, leader)


async def register_names(scene: Scene) -> None:
    started_s = scene.now
    registered, _ = await scene.take(NAMES, scene.nodes)
    rate = f"{len(NAMES) / (scene.now - started_s):,.0f} a second, each {'durable' if scene.replicated else 'committed'}"
    scene.check(f"{len(NAMES):,} processes are registered", registered, rate)


async def look_up(scene: Scene) -> None:
    scene.check("look-ups from every node find the same processes", *await scene.agree_on_names())


async def start_counters(scene: Scene) -> None:
    await asyncio.gather(*map(scene.read, scene.nodes))
    first, *others = await asyncio.gather(*map(scene.read, scene.nodes))
    spread = Tally(reading.node for reading in first.values())
    scene.check(
        f"{len(KEYS)} counters, each started by all three nodes, run only once",
        all(other == first for other in others),
        ", ".join(f"{count} on {node}" for node, count in sorted(spread.items())),
    )
    scene.start_clients()
    scene.check(
        "every counter accepts increments from the clients", True, f"within {await scene.at_work():.2f} s"
    )


async def move_counter(scene: Scene) -> None:
    context, key, via = scene.cluster.context, KEYS[0], scene.nodes[0]
    before = (await scene.read(via, [key]))[key]
    target, started_s = scene.others(before.node)[0], scene.now
    scene.note(f"moving {key} from {before.node} to {target} under load")

    async def move() -> tuple[Reading, float]:
        await context.on(via, scene.demo.move, key, target)
        return (await scene.read(via, [key], not_on=before.node))[key], scene.now - started_s

    moving = scene.meanwhile(move())
    while not moving.done():
        burst = [
            PlannedOp(scene.now - context.started_s, number % 6, "increment", key) for number in range(BURST)
        ]
        await carry_out(context, scene.demo, burst)
    after, took_s = moving.result()
    scene.check(
        "a counter moves to another node under load, with its state and a higher fence",
        after.node == target and after.fence > before.fence and after.value >= before.value,
        f"{before.node} fence {before.fence} -> {after.node} fence {after.fence}, in {took_s:.2f} s",
    )
    during = [op for op in scene.increments(started_s) if op.key == key]
    scene.check("no increment was lost or refused during the move", *_all_acknowledged(during))


async def kill_leader(scene: Scene) -> None:
    leader, names, counters = await _aim_at_leader(scene, "SIGKILL for")
    survivors, killed_s = scene.others(leader), scene.now
    await scene.cluster.machines[leader].kill()
    taking = scene.meanwhile(scene.take(names, survivors))
    await scene.leader(survivors)
    what = "the others elect a leader" if scene.replicated else "its session ends, and another node leads"
    scene.check(what, True, f"after {scene.now - killed_s:.2f} s")
    scene.check("its names are released and registered elsewhere, each with a higher fence", *await taking)
    await _check_counters_elsewhere(scene, counters, leader, killed_s)
    await scene.restart(leader)
    source = "its data directory" if scene.replicated else "the store"
    scene.check(f"the killed node restarts from {source}, and all three agree", *await scene.agree_on_names())


async def cut_link(scene: Scene) -> None:
    await scene.settled()
    one, other = scene.others(third := await scene.leader())
    scene.note(f"cutting the link between {one} and {other}")
    await scene.cluster.cut(one, other)
    await scene.cluster.context.sleep(CUT_S)
    across = [
        sum(reading.node == end for reading in (await scene.read(via)).values())
        for via, end in ((one, other), (other, one))
    ]
    scene.check(
        "its two ends call each other's counters through the third node",
        all(across),
        f"{across[0]} on {other} and {across[1]} on {one}, through {third}",
    )
    await _heal(scene, "the link was cut")
    context, healed_s = scene.cluster.context, scene.now
    while (relayed := await context.on(one, scene.demo.relayed)) and scene.now < healed_s + WAIT_S:
        await context.sleep(LOOK_S)
    scene.check("the link returns to the direct way", not relayed, f"after {scene.now - healed_s:.2f} s")


async def _heal(scene: Scene, what: str) -> None:
    before, scene.blocked = scene.blocked, await scene.cluster.heal()
    scene.check(what, scene.blocked > before, f"{scene.blocked - before:,} pieces of traffic were held back")


async def cut_off(scene: Scene) -> None:
    await (_cut_from_nodes if scene.cluster.store.direct else _cut_from_store)(scene)


async def _cut_from_nodes(scene: Scene) -> None:
    """The node still reaches the database, so it keeps its session. It gives up its counters, because nobody can call them."""
    await scene.settled(STILL_S)
    cut, _, counters = await _aim_at_leader(scene, "cutting off")
    context, demo, cut_s = scene.cluster.context, scene.demo, scene.now
    await scene.cluster.isolate(cut)
    await context.sleep(CUT_S)
    replies = await context.on(cut, demo.probe)
    scene.check(
        "it is cut off from the nodes, but not from the database, so it can still register a name",
        replies[-1] == "registered",
        f"replies: {', '.join(replies)}",
    )
    scene.check("it keeps its names, and all three nodes agree on that", *await scene.agree_on_names())
    await _check_counters_elsewhere(scene, counters, cut, cut_s)


async def _cut_from_store(scene: Scene) -> None:
    await scene.settled()
    cut, names, counters = await _aim_at_leader(scene, "cutting off")
    context, demo = scene.cluster.context, scene.demo
    alone, others = (
        ("the minority", "the majority") if scene.replicated else ("without the store, it", "the others")
    )
    await context.on(cut, demo.fetch_poll)
    await context.on(cut, demo.vote, VOTES_BEFORE_CUT)
    cut_s = scene.now
    await scene.cluster.isolate(cut)
    taking = scene.meanwhile(scene.take(names, scene.others(cut)))
    replies = await context.on(cut, demo.probe)
    scene.check(f"{alone} reports NoQuorum", replies[-1] == "NoQuorum", f"replies: {', '.join(replies)}")
    await scene.until("every claim of the cut-off node has ended", lambda: not demo.held[cut])
    lost_s, taken = scene.now, await taking
    gaps_ms = [1000 * (demo.held_s[name] - demo.released_s[cut, name]) for name in names]
    scene.check(
        "each of its claims ended before another node got the name",
        all(gap > 0 for gap in gaps_ms) and not demo.released_while_valid,
        f"by at least {min(gaps_ms, default=0):,.0f} ms, over {len(names)} names",
    )
    scene.check(f"its names are registered by {others}, each with a higher fence", *taken)
    await _check_counters_elsewhere(scene, counters, cut, cut_s)
    took_s = await scene.at_work()
    scene.check(f"all counters continue on {others}", True, f"each acknowledged again within {took_s:.2f} s")
    scene.check("the cut-off node acknowledges nothing", not scene.acknowledged(lost_s, via=[cut]))
    await _vote_elsewhere(scene, cut)
    # Writes of the old owners arrive after those of the new ones, as if the network had delayed them.
    accepted = [demo.write(context, key, old.fence, cut) for key, old in counters.items()]
    scene.check(
        "an effect of the old owner that arrives late is refused by its fence",
        not any(accepted),
        f"{len(accepted)} sent, {accepted.count(False)} refused",
    )


async def _vote_elsewhere(scene: Scene, cut: str) -> None:
    context, via = scene.cluster.context, scene.others(cut)[0]
    votes, owner = await context.on(via, scene.demo.read_poll)
    await context.on(via, scene.demo.vote, VOTES_DURING_CUT)
    scene.check(
        "a poll that saves in the background continues elsewhere",
        owner != cut,
        f"on {owner}, with {sum(votes.values())} of {len(VOTES_BEFORE_CUT)} votes; it gets {len(VOTES_DURING_CUT)} more",
    )


async def heal(scene: Scene) -> None:
    await _heal(scene, "the cut was real")
    await scene.leader()
    scene.check("all three nodes agree again", *await scene.agree_on_names())
    since_s = scene.now
    await scene.until(
        "increments through every node are acknowledged",
        lambda: all(scene.acknowledged(since_s, via=[node]) for node in scene.nodes),
    )
    if not scene.cluster.store.direct:  # otherwise the node could hand over, so no state was parked
        await _check_merged_votes(scene)


async def _check_merged_votes(scene: Scene) -> None:
    context, deadline_s = scene.cluster.context, scene.now + WAIT_S
    cast = dict(Tally(VOTES_BEFORE_CUT + VOTES_DURING_CUT))
    while True:
        votes, _ = await context.on(scene.nodes[0], scene.demo.read_poll)
        if votes == cast or scene.now >= deadline_s:
            break
        await context.sleep(LOOK_S)
    scene.check(
        "the poll merges the votes from both sides of the cut, and counts each once",
        votes == cast,
        ", ".join(f"{count} {answer}" for answer, count in votes.items()),
    )


async def drain(scene: Scene) -> None:
    await scene.settled()
    leaving, names, counters = await _aim_at_leader(scene, "SIGTERM for")
    machine, others, started_s = scene.cluster.machines[leaving], scene.others(leaving), scene.now
    taking = scene.meanwhile(scene.take(names, others))
    with scene.cluster.holding([leaving]):
        await machine.terminate()
        await machine.exited()
    assert machine.end is not None
    scene.check(
        "after SIGTERM, a node is drained and exits with code 0",
        machine.end.kind == "stopped",
        machine.end.detail or f"after {scene.now - started_s:.2f} s",
    )
    await _check_counters_elsewhere(scene, counters, leaving, started_s)
    scene.check(
        "no increment through the other nodes was lost or refused during the drain",
        *_all_acknowledged(scene.increments(started_s, via=others)),
    )
    scene.check("its names are registered elsewhere, each with a higher fence", *await taking)
    await scene.restart(leaving)


async def kill_all(scene: Scene) -> None:
    scene.note("SIGKILL for all three nodes at the same time, under load")
    await scene.kill_all()
    acknowledged, killed_s = scene.acknowledged(), scene.now
    await scene.restart(*scene.nodes)
    found = f"with a leader {scene.now - killed_s:.2f} s after the kill"
    scene.check("the cluster recovers after a SIGKILL of all nodes", True, found)
    taken = await scene.take(NAMES, scene.nodes)
    scene.check(f"all {len(NAMES):,} names are registered again, each with a higher fence", *taken)
    await scene.at_work()
    lost = [key for key, one in (await scene.read(scene.nodes[0])).items() if one.value < acknowledged[key]]
    scene.check(
        "nothing that was acknowledged before the kill is lost",
        not lost,
        f"lost in {lost}" if lost else f"{acknowledged.total():,} increments of {len(KEYS)} counters",
    )


async def check_history(scene: Scene) -> None:
    await scene.stop_clients()
    context, findings = scene.cluster.context, scene.cluster.findings
    views = await asyncio.gather(*map(scene.read, scene.nodes))
    values = [{key: reading.value for key, reading in view.items()} for view in views]
    scene.check("every node reads the same values", all(one == values[0] for one in values))
    scene.check("all nodes agree on all names", *await scene.agree_on_names())
    scene.check("no node has exited by itself", not findings, "; ".join(findings))
    await scene.kill_all()
    for key, value in values[0].items():
        context.note("demo", "final", key, value)
    outcomes = Tally(pair.outcome for pair in context.history.pairs("increment"))
    scene.note(f"{outcomes['ok']:,} acknowledged, {outcomes['info']} unknown, {outcomes['fail']} failed")
    for verdict in scene.demo.check(context)[0]:
        scene.check(PROMISES[verdict.checker], verdict.valid, next(iter(verdict.problems), verdict.summary))


STEPS: dict[str, Callable[[Scene], Awaitable[None]]] = {
    "Three nodes start": start_nodes,
    "1,000 processes get names": register_names,
    "Look-ups agree": look_up,
    "50 singleton counters start": start_counters,
    "A counter moves under load": move_counter,
    "The leader is killed": kill_leader,
    "One link is cut": cut_link,
    "A node is cut off": cut_off,
    "The cut heals": heal,
    "A node is drained": drain,
    "All nodes are killed": kill_all,
    "The final results are checked": check_history,
}


async def _aim_at_leader(scene: Scene, action: str) -> tuple[str, list[str], dict[str, Reading]]:
    """Announce a fault. Returns the leader, its names and its counters."""
    leader = await scene.leader()
    names = list(scene.demo.held[leader])
    counters = {key: one for key, one in (await scene.read(leader)).items() if one.node == leader}
    scene.note(f"{action} the leader {leader}, with {len(names)} names and {len(counters)} counters")
    return leader, names, counters


async def _check_counters_elsewhere(
    scene: Scene, before: dict[str, Reading], left: str, since_s: float
) -> None:
    acknowledged = scene.acknowledged()
    after = await scene.read(scene.others(left)[0], before, not_on=left)
    wrong = [
        key for key, one in after.items() if one.fence <= before[key].fence or one.value < acknowledged[key]
    ]
    scene.check(
        "its counters run elsewhere, with all acknowledged increments and higher fences",
        not wrong,
        f"failed for {wrong}" if wrong else f"all {len(before)} within {scene.now - since_s:.2f} s",
    )


def _all_acknowledged(increments: Iterable[Op]) -> tuple[bool, str]:
    types = Tally(op.type for op in increments)
    found = f"{types['ok']} acknowledged, {types['info']} unknown, {types['fail']} failed"
    return types["ok"] > 0 and not types["info"] and not types["fail"], found
