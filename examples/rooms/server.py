"""Game rooms on three voters. Needs `pip install fastapi uvicorn websockets`.

python server.py                                        runs the nodes a, b and c, until Ctrl-C
curl -X PUT '127.0.0.1:9201/rooms/17?game=darts'        creates a room
python -m websockets ws://127.0.0.1:9202/rooms/17/ada   joins it: type a score, and all players see it

The ports 9201, 9202 and 9203 serve the same rooms. Kill one node, and the players on the others keep their sockets.
`python server.py a` starts node a again. The data is in `rooms-data/`.
"""

import argparse
import asyncio
import sys
from contextlib import suppress
from dataclasses import asdict

import uvicorn
from fastapi import APIRouter, FastAPI, Request, WebSocket, WebSocketDisconnect, status
from room import Board, Room, name_of

import quorate

PATIENCE_S = 30.0  # for a call; a takeover takes some seconds
routes = APIRouter()


@routes.put("/rooms/{name}")
async def create(request: Request, name: str, game: str) -> dict[str, bool]:
    node: quorate.Node = request.state.node
    return {"created": await node.singletons.create(name_of(name), Board(game), timeout_s=PATIENCE_S)}


@routes.websocket("/rooms/{name}/{player}")
async def join(socket: WebSocket, name: str, player: str) -> None:
    node: quorate.Node = socket.state.node
    await socket.accept()  # a real server checks the player's credentials here
    with suppress(WebSocketDisconnect):
        try:
            room = await node.registry.whereis(name_of(name), timeout_s=PATIENCE_S)  # creates nothing
            if room is None:
                await socket.close(status.WS_1008_POLICY_VIOLATION, "there is no such room")
            else:
                await play(socket, room.within(PATIENCE_S), player)
        except* quorate.QuorateError:
            await socket.close(status.WS_1013_TRY_AGAIN_LATER, "the room cannot be reached")


async def play(socket: WebSocket, room: quorate.Ref[Room], player: str) -> None:
    """The reference follows the room, so the socket outlasts moves and takeovers."""
    async with asyncio.TaskGroup() as tasks:
        showing = tasks.create_task(show(socket, room))
        async for text in socket.iter_text():
            if text.isdecimal() and len(text) <= 9:
                await room.call(Room.score, player, int(text))
            else:
                await socket.send_json({"error": "a score is a number of up to 9 digits"})
        showing.cancel()


async def show(socket: WebSocket, room: quorate.Ref[Room]) -> None:
    seen = None
    with suppress(WebSocketDisconnect):
        while True:
            board = await room.call(Room.look, seen)
            if board != seen:
                await socket.send_json(asdict(board))
            seen = board


def run_one(letter: str, port: int) -> None:
    voters = {each: f"{each}@127.0.0.1:{port + number}" for number, each in enumerate("abc")}
    lifespan = quorate.asgi.lifespan(  # at SIGTERM, it hands the node's rooms over
        name=voters[letter],
        voters=list(voters.values()),
        grace_s=120,  # without a majority, the rooms wait that long
        data_dir=f"rooms-data/{letter}",
        cookie="only-for-an-example",
        exports=[Room],
    )
    app = FastAPI(lifespan=lifespan)
    app.include_router(routes)
    uvicorn.run(app, port=port + 100 + "abc".index(letter))


async def run_all(port: int) -> None:
    """In production, each node has a machine of its own."""
    processes = []
    try:
        for letter in "abc":
            process = await asyncio.create_subprocess_exec(sys.executable, __file__, letter, str(port))
            processes.append(process)
            print(f"node {letter} is process {process.pid}", flush=True)
        for process in processes:
            await process.wait()
    finally:
        for process in processes:
            with suppress(ProcessLookupError):
                process.terminate()
        for process in processes:
            await process.wait()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("node", nargs="?", choices=["all", *"abc"], default="all")
    parser.add_argument(
        "port", nargs="?", type=int, default=9101, help="port of node a (9101); HTTP is 100 higher"
    )
    given = parser.parse_args()
    with suppress(KeyboardInterrupt):
        if given.node == "all":
            quorate.run(run_all(given.port))
            sys.exit("all nodes have ended")
        else:
            run_one(given.node, given.port)
