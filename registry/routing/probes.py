"""Asks other hosts for a reply, so that no message is sent to a node that has just gone. Its outcome would be unknown.

A caller probes a host before it appoints it as an owner. A host that stops probes the routers, which then hold their messages for it.
Links keep the order, so when it has their replies, it has answered or returned all that they had sent.

A host that waits for the store does not reply to a caller. So a router that waits too learns which hosts still serve.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Iterable
from contextlib import suppress
from itertools import count
from typing import NamedTuple

from quorate.consensus import Session
from quorate.core import BackgroundTasks, Clock, Pid, timeout
from quorate.registry.grace import in_jeopardy
from quorate.registry.records.batcher import Batcher

from .messages import Probe, ProbeReply
from .transport import SingletonTransport

REPLY_S = 1.0
TOGETHER_S = 0.05
LEAVE_S = 2.0
APPOINTS_S = 1.0  # after a reply, for which a caller may still be appointing this host


class _Question(NamedTuple):
    host: Pid
    limit_s: float
    is_alive: "asyncio.Future[bool]"

    def answer(self, probe: "asyncio.Future[bool]") -> None:
        if not self.is_alive.done():
            self.is_alive.set_result(probe.done() and not probe.cancelled() and probe.result())


def _take_all(waiting: deque[_Question]) -> list[_Question]:
    questions = list(waiting)
    waiting.clear()
    return questions


class Probes:
    """Those of one node."""

    def __init__(self, clock: Clock, transport: SingletonTransport, session: Session) -> None:
        self._clock = clock
        self._session = session
        self._transport = transport
        self._numbers = count()
        self._open: dict[int, tuple[Pid, asyncio.Future[bool]]] = {}
        # A round outlasts the transport, so that each question gets an answer.
        start = BackgroundTasks(asyncio.get_running_loop()).start
        self._rounds = Batcher(clock, start, _take_all, self._ask_round)
        self._replied_at: OrderedDict[Pid, float] = OrderedDict()  # to callers, the earliest first
        self._leaves = False

    def is_alive(self, host: Pid, limit_s: float = REPLY_S) -> "asyncio.Future[bool]":
        """Whether a host replies within about `limit_s`, which is at most `REPLY_S`.

        Concurrent callers share their probes, and continue in order unless a reply is late. If their appointments were written
        node by node, the leader would see an imbalance, and begin moves.
        """
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._rounds.add(_Question(host, limit_s, answer))
        return answer

    async def _ask_round(self, questions: list[_Question]) -> None:
        hosts = dict.fromkeys([one.host for one in questions])
        probes = {host: self._transport.task(self._ask(host, REPLY_S, leaves=False)) for host in hosts}
        try:
            with suppress(TimeoutError):
                async with timeout(self._clock, TOGETHER_S):
                    await asyncio.wait(probes.values())
        finally:
            for question in questions:
                if (probe := probes[question.host]).done():
                    question.answer(probe)
                else:
                    probe.add_done_callback(question.answer)
                    self._clock.call_later(question.limit_s, question.answer, probe)

    def appointers(self) -> list[Pid]:
        """The callers that may have appointed this host just now."""
        self._forget_appointers()
        return list(self._replied_at)

    def _forget_appointers(self) -> None:
        since = self._clock.monotonic() - APPOINTS_S
        while self._replied_at and next(iter(self._replied_at.values())) < since:
            self._replied_at.popitem(last=False)

    async def leave(self, routers: Iterable[Pid]) -> None:
        """Have these routers send no further message to this host, and let no other appoint it."""
        self._leaves = True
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
            elif self._leaves or in_jeopardy(self._session):
                return
            else:
                self._replied_at[item.host] = self._clock.monotonic()
                self._replied_at.move_to_end(item.host)
                self._forget_appointers()
            self._transport.send(item.host, b"", ProbeReply(item.number))
        elif item.number in self._open and not (reply := self._open[item.number][1]).done():
            reply.set_result(True)

    def host_down(self, host: Pid) -> None:
        for asked, reply in self._open.values():
            if asked == host and not reply.done():
                reply.set_result(False)
