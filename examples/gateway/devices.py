"""The cluster's part of a gateway for devices. `docs/gateway.md` explains it, and `server.py` serves it."""

import asyncio
import itertools
from collections.abc import AsyncIterator
from typing import Literal, Protocol

import quorate

SCOPE: Literal["strong", "available"] = "strong"
ANSWER_S = 10.0


class Socket(Protocol):
    async def send_text(self, data: str) -> None: ...
    def iter_text(self) -> AsyncIterator[str]: ...


class Device(quorate.GenServer):
    """One connection. The device answers "NUMBER COMMAND" with "NUMBER ANSWER", in any order."""

    def __init__(self, socket: Socket) -> None:
        self.socket = socket
        self.numbers = itertools.count(1)
        self.answers: dict[str, asyncio.Future[str]] = {}

    @quorate.raises(TimeoutError)
    @quorate.reentrant  # other commands, and `received`, continue while this one waits
    async def ask(self, command: str) -> str:
        number = str(next(self.numbers))
        self.answers[number] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(ANSWER_S):
                await self.socket.send_text(f"{number} {command}")
                return await self.answers[number]
        finally:
            del self.answers[number]

    def received(self, text: str) -> None:
        number, _, answer = text.partition(" ")
        if number in self.answers and not self.answers[number].done():
            self.answers[number].set_result(answer)

    def handle_info(self, message: object) -> None:
        """Gets `ClaimLost` and `ClaimRegained`. The socket stays open between them."""


ONLINE = quorate.Group(Device, "online", metadata=str)


def name_of(device_id: str) -> quorate.Name[Device]:
    return quorate.Name(Device, f"device/{device_id}", SCOPE)


async def serve(node: quorate.Node, device_id: str, socket: Socket) -> None:
    """Serve one connection. When this returns or raises, close the socket."""
    device = await node.start(Device, socket)

    async def read() -> None:
        async for text in socket.iter_text():
            device.cast(Device.received, text)
        node.exit(device.pid, "shutdown")

    try:
        claim = await node.registry.register(
            name_of(device_id), device, replace=True, on_lost="regain", regain_for_s=40
        )
        node.groups.join(ONLINE, claim, metadata=device_id)
        async with asyncio.TaskGroup() as tasks:
            reading = tasks.create_task(read())
            await node.down(device.pid)  # closed, replaced, drained, or cut off for too long
            reading.cancel()
    except quorate.NameTaken:
        pass  # a newer connection has won
    finally:
        node.exit(device.pid, "shutdown")  # frees the name, unless a newer connection has it


async def ask(node: quorate.Node, device_id: str, command: str) -> str | None:
    """Send a command from any node. Returns None if the device is offline."""
    device = await node.registry.whereis(name_of(device_id))
    return None if device is None else await device.within(ANSWER_S + 1).call(Device.ask, command)


async def presence(node: quorate.Node) -> AsyncIterator[str]:
    """The devices that are online, and then each change."""
    async with node.groups.watch(ONLINE, completeness=True) as changes:
        async for change in changes:
            if change.now:
                yield f"online {change.now.metadata}\n"
            elif change.before:
                yield f"offline {change.before.metadata}\n"
            else:
                yield "complete\n" if changes.complete else "incomplete\n"
