"""No score is lost in a partition, a pause or a deploy. In this directory, run `pytest -k simulated` or `pytest -k real`."""

import asyncio
import itertools

import pytest
from room import Board, Room, name_of

import quorate

ROOM = name_of("17")


async def create(node):
    return await node.singletons.create(ROOM, Board("darts"))


async def score(node, player):
    room = await node.registry.whereis(ROOM)
    await room.call(Room.score, player, 10)


async def players(node):
    room = await node.registry.whereis(ROOM)
    board = await room.call(Room.look)
    return sorted(board.scores)


async def owner(node):
    while not (status := node.singletons.status_of(ROOM)) or not status.owner:
        await players(node)  # waits while the room moves
    return status.owner


async def own_name(node):
    return node.name


async def await_player(node, player):
    room = await node.registry.whereis(ROOM)
    board = await room.call(Room.look)
    while player not in board.scores:
        board = await room.call(Room.look, board)


@quorate.sim_test(seeds=5, nodes=3, faults="partition,pause,restart", exports=[Room], require_hooks=True)
async def test_simulated_faults_lose_no_score(clients, nemesis):
    numbers, confirmed = itertools.count(), []

    async def play():
        player = f"player {next(numbers)}"
        if (await clients.call(score, player)).type == "ok":
            confirmed.append(player)

    await clients.insist(create)
    await clients.repeat(play)
    await nemesis.heal_all()
    await asyncio.sleep(20)  # simulated seconds, for the merges
    assert set(confirmed) <= set(await clients.insist(players))


@pytest.mark.real_cluster(nodes=3, exports=[Room])
def test_real_faults_lose_no_score(real_cluster, nemesis):
    nodes = {real_cluster.insist(own_name, on=node): node for node in ("n1", "n2", "n3")}
    real_cluster.insist(create)
    for fault in ("partition-one", "restart-drain"):
        real_cluster.insist(score, f"before {fault}")
        victim = nodes[real_cluster.insist(owner)]
        with nemesis.fault(fault, victim):
            real_cluster.insist(score, f"during {fault}", on="n2" if victim == "n1" else "n1")
        real_cluster.insist(await_player, f"before {fault}")
    assert len(real_cluster.insist(players)) == 4
