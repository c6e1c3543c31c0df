"""Searches for deadlocks while calls of this node's processes wait long. The shell of `search_machine.py`.

A node runs one search at a time, for all its servers together. It then rests in proportion to the work, so under overload searches
become rarer. A search asks each node one question at a time. A node that gives no answer is left
out for a while. A cycle through it ends by a timeout.

A question and its answer are lists of pages, so that they can be encoded in slices. A page is an encoded list of rows, to which a later
version may append fields:

    question  the fields of a ticket
    answer    a handler, a ticket, and None if the handler awaits that call. If it holds it: its method, and whether it has begun
"""

import asyncio
from collections.abc import Callable, Iterable
from contextvars import Context
from typing import TypeVar

from quorate.core.distribution.pending_calls import PendingCalls
from quorate.core.errors import DecodeError, NotCallable, QuorateError
from quorate.core.processes.calls import Request, Ticket
from quorate.core.processes.kernel import Kernel
from quorate.core.processes.local_names import node_itself
from quorate.core.runtime.background import BackgroundTasks
from quorate.core.runtime.ports import Timer
from quorate.core.runtime.slices import slices
from quorate.core.values.pid import Pid

from .handlers import Handlers
from .search_machine import Awaits, Fact, Handler, Holds, Search

T = TypeVar("T")

SERVICE = "deadlocks.waits"
LOOK_S = 0.1  # between two searches. Only a call that has waited this long starts one
AGAIN_S = 0.005  # after a deadlock, because the next messages in the same mailboxes often make another
SLOWER = 1.2  # each later pause is this many times as long, up to `LOOK_S`
REST_S = 0.000_1  # for each step of a search, which takes about a tenth of this
ANSWER_S = 0.5  # for a node to answer, besides `REST_S` for each call in the question
LEFT_OUT_S = 1.0


class Detector:
    """Each node has one. It has no timer while no process waits for a call."""

    def __init__(self, kernel: Kernel, remote_calls: PendingCalls) -> None:
        self.handlers = Handlers(kernel, remote_calls)
        self._kernel = kernel
        self._tasks = BackgroundTasks(kernel.loop)
        self._timer: Timer | None = None
        self._closed = False
        self._pause_s = LOOK_S
        self._steps = 0  # of the search in progress
        self._left_out: dict[str, float] = {}  # nodes, and until when
        self._answering: set[str] = set()  # nodes
        kernel.services[SERVICE] = self._asked
        kernel.deadlines.on_next_call = self._look_later

    async def close(self) -> None:
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        await self._tasks.close()

    # -- when to search ------------------------------------------------------------------------------------

    def _look_later(self, rest_s: float = 0.0) -> None:
        deadlines, clock = self._kernel.deadlines, self._kernel.clock
        if not deadlines.of_processes:
            deadlines.on_next_call = self._look_later
        elif not self._closed:
            delay_s, self._pause_s = max(rest_s, self._pause_s), min(self._pause_s * SLOWER, LOOK_S)
            self._timer = Context().run(clock.call_later, delay_s, self._look, deadlines.last_number)

    def _look(self, up_to: int) -> None:
        if next(iter(self._kernel.deadlines.of_processes), up_to + 1) <= up_to:
            self._tasks.start(self._search_and_rest(up_to))
        else:
            self._look_later()

    async def _search_and_rest(self, up_to: int) -> None:
        now = self._kernel.clock.monotonic()
        self._left_out = {node: until for node, until in self._left_out.items() if until > now}
        self._steps = 0
        try:
            await self._search(up_to)
        except Exception as error:  # noqa: BLE001 -- later searches have to run
            self._kernel.limited_log.error("bug in quorate: a search for deadlocks failed: %r", error)
        self._look_later(self._steps * REST_S)

    # -- a search ------------------------------------------------------------------------------------------

    async def _search(self, up_to: int) -> None:
        search = Search()
        await self._each(self.handlers.blocked(up_to), search.learn)
        while tickets := search.questions():
            await self._ask_all(tickets, search.learn)
        cycles = await self._results(search.cycles(self._kernel.name))
        again: set[Fact] = set()
        await self._ask_all((call.ticket for cycle in cycles for call in cycle.calls), again.add)
        confirmed = await self._results(cycle if cycle.is_confirmed(again) else None for cycle in cycles)
        async for some in slices(confirmed):
            for cycle in some:
                await self._results(self.handlers.refuse(cycle.victim, cycle.error()))
                self._pause_s = AGAIN_S

    async def _each(self, steps: Iterable[T | None], take: Callable[[T], object]) -> None:
        async for some in slices(steps):
            self._steps += len(some)
            for result in some:
                if result is not None:
                    take(result)

    async def _results(self, steps: Iterable[T | None]) -> list[T]:
        results: list[T] = []
        await self._each(steps, results.append)
        return results

    async def _ask_all(self, tickets: Iterable[Ticket], learn: Callable[[Fact], object]) -> None:
        by_node: dict[str, list[Ticket]] = {}
        await self._each(tickets, lambda ticket: by_node.setdefault(ticket.node, []).append(ticket))
        await asyncio.gather(*(self._ask(node, some, learn) for node, some in by_node.items()))

    async def _ask(self, node: str, tickets: list[Ticket], learn: Callable[[Fact], object]) -> None:
        kernel = self._kernel
        if node == kernel.name:
            await self._each(self.handlers.behind(tickets), learn)
        elif node not in self._left_out:
            try:
                question = await self._pages(map(list, tickets))
                limit_s = ANSWER_S + round(len(tickets) * REST_S, 1)
                answer = await kernel.ask(node_itself(node), SERVICE, (question,), {}, limit_s)
                await self._each(map(_fact, self._rows(answer)), learn)
            except QuorateError:
                self._left_out[node] = kernel.clock.monotonic() + LEFT_OUT_S

    # -- the searches of other nodes -----------------------------------------------------------------------

    def _asked(self, request: Request) -> None:
        origin = self._kernel.remote.origin(request.caller)
        if origin is None or not request.args:
            raise NotCallable("invalid question about waiting calls")
        if origin[0] in self._answering:
            raise NotCallable("the last question about waiting calls has no answer yet")
        self._answering.add(origin[0])
        self._tasks.start(self._answer(origin[0], request))

    async def _answer(self, node: str, request: Request) -> None:
        try:
            facts = self.handlers.behind(map(_ticket, self._rows(request.args[0])))
            request.reply(await self._pages(None if fact is None else _row(fact) for fact in facts))
        except QuorateError as error:
            request.fail(NotCallable(str(error)))
        finally:
            self._answering.remove(node)

    # -- the format ----------------------------------------------------------------------------------------

    async def _pages(self, rows: Iterable[object]) -> list[bytes]:
        return [self._kernel.codec.encode([*filter(None, some)]) async for some in slices(rows) if any(some)]

    def _rows(self, pages: object) -> Iterable[object]:
        for page in pages if type(pages) is list else [None]:
            rows = self._kernel.codec.decode(page) if type(page) is bytes else None
            if type(rows) is not list:
                raise DecodeError("invalid page of waiting calls")
            yield from rows


def _row(fact: Fact) -> list[object]:
    return [[*fact.handler], [*fact.ticket], [fact.method, fact.begun] if isinstance(fact, Holds) else None]


def _fact(row: object) -> Fact:
    match row:
        case [[str(name), str(method), Pid() as pid, str(reentry), *_], ticket, held, *_]:
            handler = Handler(name, method, pid, reentry)
            match held:
                case None:
                    return Awaits(handler, _ticket(ticket))
                case [str(called), bool(begun), *_]:
                    return Holds(handler, _ticket(ticket), called, begun)
    raise DecodeError("invalid fact about a waiting call")


def _ticket(row: object) -> Ticket:
    match row:
        case [str(node), int(creation), str(kind), bytes(key), int(number), *_]:
            return Ticket(node, creation, kind, key, number)
    raise DecodeError("invalid ticket of a call")
