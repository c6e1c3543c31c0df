"""A gateway for devices, on websockets and HTTP. `docs/gateway.md` says how to start, try and deploy it."""

import logging
import os
from contextlib import suppress

from devices import ONLINE, SCOPE, ask, presence, serve
from fastapi import FastAPI, Request, WebSocket, WebSocketDisconnect
from fastapi.responses import PlainTextResponse, StreamingResponse

import quorate

app = FastAPI(lifespan=quorate.asgi.lifespan(store=os.environ["QUORATE_STORE"]))


@app.websocket("/devices/{device_id}")
async def connect(socket: WebSocket, device_id: str) -> None:
    await socket.accept()  # check credentials here
    try:
        await serve(socket.state.node, device_id, socket)
    except quorate.QuorateError as error:  # such as NoQuorum; the device dials again
        logging.getLogger("gateway").warning("closing the socket of %s: %r", device_id, error)
    with suppress(RuntimeError, WebSocketDisconnect):  # the device has closed it first
        await socket.close(1012)  # asks it to dial again


@app.post("/devices/{device_id}/{command}")
async def send(request: Request, device_id: str, command: str) -> PlainTextResponse:
    try:
        answer = await ask(request.state.node, device_id, command)
    except (quorate.QuorateError, TimeoutError) as error:
        if isinstance(error, quorate.QuorateError) and error.outcome == "no":
            return PlainTextResponse("not sent", 503)
        return PlainTextResponse("the device may have got it", 504)
    return PlainTextResponse("offline", 404) if answer is None else PlainTextResponse(answer)


@app.get("/online")
async def online(request: Request) -> dict[str, object]:
    groups = request.state.node.groups
    await groups.sync(timeout_s=1)  # a node begins to copy the groups at their first use
    members = groups.members(ONLINE)
    return {"devices": [member.metadata for member in members], "complete": members.complete}


@app.get("/online/changes")
async def changes(request: Request) -> StreamingResponse:
    return StreamingResponse(presence(request.state.node), media_type="text/plain")


@app.get("/count")
async def count(request: Request) -> int:
    node: quorate.Node = request.state.node
    return await node.registry.count("device/", scope=SCOPE)
