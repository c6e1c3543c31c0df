"""The network of an attached cluster. Hooks disturb the links between its nodes, but never those of the clients."""

import asyncio
import socket
from collections import Counter, defaultdict
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass

from quorate.core import Address
from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.layout import CLIENT_PORT
from quorate.jepsen_like.real.networks.backend import Ability, Backend, Counts, Link, Shape

from .attachment import NEEDS
from .hooks import Hooks

_COUNTED: Mapping[Ability, str] = {
    "cut": "blocked",
    "loss": "lost",
    "delay": "delayed",
    "bandwidth": "throttled",
}


@dataclass(slots=True)
class _Fault:
    """The fault of one link. `reading` is the last value of its counter, which need not begin at 0."""

    shape: Shape
    hook: Ability
    reading: int | None = None


class HookNetwork(Backend):
    """A link has one kind of fault at a time. The owner of the `Hooks` opens and closes them."""

    name = "attach"

    def __init__(self, hooks: Hooks) -> None:
        super().__init__(list(hooks.attachment.nodes))
        self._hooks = hooks
        self._attachment = hooks.attachment
        self._client_host = hooks.attachment.client_host or "127.0.0.1"
        self._client_ports: dict[str, int] = {}
        self._faults: dict[Link, _Fault] = {}
        self._counts: defaultdict[Link, Counter[str]] = defaultdict(Counter)

    def abilities(self) -> frozenset[Ability]:
        return frozenset(hook for hook in _COUNTED if hook in self._attachment.hooks)

    async def open(self) -> None:
        host, first = self._client_host, self._attachment.client_port
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with ExitStack() as stack:
            for number, node in enumerate(self.nodes):
                try:
                    server = socket.create_server((host, first and first + number), family=family)
                except (OSError, OverflowError) as error:
                    raise HarnessError(f"The clients cannot listen on {host}: {error}") from error
                self._client_ports[node] = stack.enter_context(server).getsockname()[1]

    async def close(self) -> None:
        self._faults.clear()

    def address(self, node: str, port: int = 0) -> Address:
        if port == CLIENT_PORT:
            return Address(self._client_host, self._client_ports[node])
        remote = self._attachment.nodes[node]
        return Address(remote.host, remote.ports[max(0, port - 1)])

    def listen_host(self, node: str) -> str:
        return self._client_host

    async def shape(self, shapes: Mapping[Link, Shape]) -> None:
        links = dict.fromkeys([*self._faults, *shapes])
        changes = [self._change(link, shapes.get(link, Shape())) for link in links]
        for result in await asyncio.gather(*changes, return_exceptions=True):
            if result is not None:
                raise result

    async def reset(self, a: str, b: str) -> int:
        raise HarnessError("There is no hook that resets connections.")

    async def counts(self) -> Mapping[Link, Counts]:
        await asyncio.gather(*(self._read(link, fault) for link, fault in self._faults.items()))
        return {link: Counts(**counts) for link, counts in self._counts.items()}

    async def _change(self, link: Link, shape: Shape) -> None:
        if link in self._faults:
            if self._faults[link].shape == shape:
                return
            await self._hooks.run("mend", *link)
            del self._faults[link]
        if shape != Shape():
            hook, amounts = _hook_of(shape)
            fault = self._faults[link] = _Fault(shape, hook)
            await self._hooks.run(hook, link[0], link[1], **amounts)
            await self._read(link, fault)

    async def _read(self, link: Link, fault: _Fault) -> None:
        reading = await self._hooks.number(NEEDS[fault.hook][1], *link)
        if fault.reading is not None:
            self._counts[link][_COUNTED[fault.hook]] += max(0, reading - fault.reading)
        fault.reading = reading


def _hook_of(shape: Shape) -> tuple[Ability, dict[str, int]]:
    if shape.cut:
        return "cut", {}
    if shape.loss:
        return "loss", {"percent": max(1, round(100 * shape.loss))}
    if shape.bytes_per_s is not None:
        return "bandwidth", {"bytes_per_s": round(shape.bytes_per_s)}
    # A shape adds its jitter to the delay. The hook gets the mean and the deviation, as netem takes them.
    mean_s = shape.delay_s + shape.jitter_s / 2
    return "delay", {"delay_ms": round(1000 * mean_s), "jitter_ms": round(500 * shape.jitter_s)}
