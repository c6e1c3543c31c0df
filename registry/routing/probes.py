"""Asks other hosts for a reply, so that no message is sent to a node that has just gone. Its outcome would be unknown.

A caller probes a host before it appoints it as an owner. A host that stops probes the routers, which then hold their messages for it.
Links keep the order, so when it has their replies, it has answered or returned all that they had sent.

"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from itertools import count

from quorate.core import Clock, Pid, timeout

from .messages import Probe, ProbeReply
from .transport import SingletonTransport

REPLY_S = 1.0
TOGETHER_S = 0.05
LEAVE_S = 2.0


class Probes:
    """Those of one node."""

    def __init__(self, clock: Clock, transport: SingletonTransport) -> None:
        self._clock = clock
        self._transport = transport
        self._numbers = count()
        self._open: dict[int, tuple[Pid, asyncio.Future[bool]]] = {}
        self._round: tuple[dict[Pid, asyncio.Task[bool]], asyncio.Task[None]] | None = None

    async def is_alive(self, host: Pid) -> bool:
        """Whether a host replies soon.

        The callers of one turn share their probes, and continue in order unless a reply is late. If their appointments were written
        node by node, the leader would see an imbalance, and begin moves.
        """
        if self._round is None:
            self._round = {}, self._transport.task(self._end_round())
        probes, ended = self._round
        if host not in probes:
            probes[host] = self._transport.task(self._ask(host, REPLY_S, leaves=False))
        await asyncio.shield(ended)
        return await asyncio.shield(probes[host])

    async def _end_round(self) -> None:
        assert self._round is not None
        (probes, _), self._round = self._round, None
        with suppress(TimeoutError):
            async with timeout(self._clock, TOGETHER_S):
                await asyncio.wait(probes.values())

    async def leave(self, routers: Iterable[Pid]) -> None:
        """Have these routers send no further message to this host."""
        await asyncio.gather(*(self._ask(router, LEAVE_S, leaves=True) for router in routers))

    async def _ask(self, host: Pid, limit_s: float, *, leaves: bool) -> bool:
        transport, number = self._transport, next(self._numbers)
        if host == transport.pid:
            return True
        reply: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._open[number] = host, reply
        try:
            if transport.reachable(host):
                transport.send(host, b"", Probe(transport.pid, number, leaves))
                with suppress(TimeoutError):
                    async with timeout(self._clock, limit_s):
                        return await reply
            return False
        finally:
            del self._open[number]

    def arrived(self, item: Probe | ProbeReply) -> None:
        if isinstance(item, Probe):
            if item.leaves:
                self._transport.avoid(item.host)
            self._transport.send(item.host, b"", ProbeReply(item.number))
        elif item.number in self._open and not (reply := self._open[item.number][1]).done():
            reply.set_result(True)

    def host_down(self, host: Pid) -> None:
        for asked, reply in self._open.values():
            if asked == host and not reply.done():
                reply.set_result(False)
