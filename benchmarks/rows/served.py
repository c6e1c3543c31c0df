"""Writes and transfers behind HTTP, beside Restate."""

import asyncio
import json
import sys
from functools import partial
from typing import Any

import uvicorn

from benchmarks import ingress
from benchmarks.bank import MANY, ONE_CLIENT, ONE_KEY, TRANSFERS, Load
from benchmarks.harness import Figure, Round, Row
from benchmarks.peers import postgres, restate_server
from benchmarks.site import Site, free_ports
from benchmarks.worker import LIMIT_S, Host, until

from . import writes


async def serve(host: Host, port: int) -> None:
    async def app(scope: Any, receive: Any, send: Any) -> None:
        *_, key, method = scope["path"].split("/")
        body, more = b"", True
        while more:
            event = await receive()
            body, more = body + event["body"], event["more_body"]
        arguments = [json.loads(body)] if body else []
        answer = json.dumps(await getattr(host.kept["bank"], method)(int(key), *arguments)).encode()
        headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(answer))]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": answer})

    await writes.open_bank(host)
    sys.path.append(str(restate_server.PACKAGES))  # for httptools
    config = uvicorn.Config(
        app,
        port=port,
        http="httptools",
        ws="none",
        lifespan="off",
        access_log=False,
        timeout_keep_alive=int(LIMIT_S),
    )
    await asyncio.to_thread(config.load)
    server = uvicorn.Server(config)
    host.kept["server"] = asyncio.create_task(server.serve())
    await until(lambda: server.started)


async def _served(site: Site, load: Load) -> Round:
    restate_server.package()
    nodes = await writes.without_voters(site, await postgres.start(site), [writes.Account])
    ports = free_ports(len(nodes))
    await asyncio.gather(*(node.run(serve, port) for node, port in zip(nodes, ports, strict=True)))
    return await ingress.clients_of(site, ports, load)


def _row(name: str, title: str, load: Load, method: str) -> Row:
    peers = {"Restate": partial(restate_server.isolated, load=load)}
    return Row(name, [Figure(f"Behind HTTP: {title}", "/s")], method, partial(_served, load=load), peers)


def rows() -> list[Row]:
    return [
        _row(
            "http-writes",
            "writes, 64 clients on 64 keys",
            MANY,
            "As `postgres-writes`, but each node runs a bare ASGI application on uvicorn with httptools. The clients of both systems run in "
            "three more processes, and keep their connections. [Restate](../benchmarks/peers/restate_server.py) is one server with "
            f"{restate_server.PARTITIONS} partitions, and retains no journal. Its virtual objects run in one Python process, on uvicorn with HTTP/2.",
        ),
        _row("http-one-key", "writes, 64 clients on one key", ONE_KEY, "As `http-writes`, on one key."),
        _row("http-writes-one", "writes, 1 client", ONE_CLIENT, "As `http-writes`, with one client."),
        _row(
            "http-transfers",
            "transfers, 64 clients",
            TRANSFERS,
            "As `http-writes`, with the work of `transfers`. Restate sends the credit as a one-way call.",
        ),
    ]
