"""Decides which calls end a deadlock: one search in the graph of waiting handlers. Pure.

A handler *holds* the call that it handles, and unless it is reentrant, also the calls in its server's mailbox. A handler *awaits* calls
of its own. The callee's node knows the first kind of fact, and the caller's node the second. A search goes backwards: it asks which
handlers await the held calls, and which calls those hold.

Facts are seen at different times, so a cycle among them proves nothing. But a call does not return to a place that it has left. So if
a second look confirms each fact, all were true together between the two looks.

The *victim* of a cycle is its greatest call that has not begun. All nodes agree on that order, and only the node that holds the victim
fails it. So a cycle loses one call, however many nodes search. Cycles that share a handler lose one call at a time.

A transaction block that waits for its turn counts as a call, which the transaction in progress holds. The method around the block has
begun, so a block is the victim only if there is no other.
"""

from collections import deque
from collections.abc import Container, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from quorate.core.errors import CallCycle
from quorate.core.processes.calls import Ticket
from quorate.core.processes.turns import BY_TURN
from quorate.core.values.pid import Pid

SHOWN = 20  # calls of a cycle that its error names


class Handler(NamedTuple):
    """A message in progress. `reentry` tells the reentrant calls of one server apart, and is empty for any other message.

    The `name` of the server comes first in the order, because it outlasts a restart. So if two queues of calls cross, one gets through.
    """

    name: str
    method: str
    pid: Pid
    reentry: str = ""


class Holds(NamedTuple):
    """A call of `method` gets no reply before the handler goes on."""

    handler: Handler
    ticket: Ticket
    method: str
    begun: bool

    def outranks(self, other: "Holds") -> bool:
        """As a victim."""
        return (self.ticket.kind != BY_TURN, self) > (other.ticket.kind != BY_TURN, other)


class Awaits(NamedTuple):
    """The handler does not go on before the call has its reply."""

    handler: Handler
    ticket: Ticket


Fact = Holds | Awaits


@dataclass(frozen=True, slots=True)
class Cycle:
    """The handler that holds one of the `calls` awaits the next. The first is the victim."""

    calls: tuple[Holds, ...]

    @property
    def victim(self) -> Holds:
        return self.calls[0]

    def is_confirmed(self, facts: Container[Fact]) -> bool:
        """`facts` are from a look that began after the search had ended."""
        return all(call in facts and Awaits(caller, call.ticket) in facts for caller, call in self._waits())

    def error(self) -> CallCycle:
        waits = self._waits()
        steps = [
            f"{caller.name} in {caller.method} waits for {call.method} of {call.handler.name}"
            for caller, call in waits[:SHOWN]
        ]
        if len(waits) > SHOWN:
            steps.append(f"and {len(waits) - SHOWN} more")
        in_block = any(call.ticket.kind == BY_TURN for call in self.calls)
        cure = (
            "make the call outside of the transaction" if in_block else "make a method that waits @reentrant"
        )
        return CallCycle(
            f"deadlock: {'; '.join(steps)}. The first of these calls was refused, so nothing happened in it. Send one of them "
            f"without waiting (ref.after_save in a Durable, otherwise ref.cast), or {cure}",
            tuple(call.handler.pid for call in (self.calls[-1], *self.calls)),
        )

    def _waits(self) -> list[tuple[Handler, Holds]]:
        return [(self.calls[index - 1].handler, call) for index, call in enumerate(self.calls)]


class Search:
    """`learn` what some handlers hold, and then the answers to all `questions`. Each call is asked about once."""

    def __init__(self) -> None:
        self._held: dict[Ticket, Holds] = {}
        self._questions: list[Ticket] = []
        self._awaited: dict[Handler, list[Holds]] = {}
        self._callers: dict[Handler, list[Handler]] = {}

    def learn(self, fact: Fact) -> None:
        call = self._held.get(fact.ticket)
        if isinstance(fact, Holds):
            if call is None:
                self._held[fact.ticket] = fact
                self._questions.append(fact.ticket)
        elif call is not None:
            self._awaited.setdefault(fact.handler, []).append(call)
            self._callers.setdefault(call.handler, []).append(fact.handler)

    def questions(self) -> list[Ticket]:
        """Take the calls whose nodes have yet to be asked who awaits them. If there are none, the search is complete."""
        questions, self._questions = self._questions, []
        return questions

    def cycles(self, node: str) -> Iterator[Cycle | None]:
        """The cycles that `node` has to end. Yields None after each small step, so that the caller can pause.

        It takes one cycle from each strongly connected component (Kosaraju's algorithm).
        """
        finished: list[Handler] = []
        yield from self._depth_first(finished)
        components: dict[Handler, Handler] = {}
        for first in reversed(finished):
            if first in components:
                continue
            components[first], members = first, [first]
            for member in members:
                for caller in self._callers.get(member, ()):
                    if caller not in components:
                        components[caller] = first
                        members.append(caller)
                    yield None
            yield from self._cycle_among(dict.fromkeys(members), node)

    def _depth_first(self, finished: list[Handler]) -> Iterator[None]:
        seen: set[Handler] = set()
        for first, awaited in self._awaited.items():
            stack = [] if first in seen else [(first, iter(awaited))]
            seen.add(first)
            while stack:
                call = next(stack[-1][1], None)
                if call is None:
                    finished.append(stack.pop()[0])
                elif call.handler not in seen:
                    seen.add(call.handler)
                    stack.append((call.handler, iter(self._awaited.get(call.handler, ()))))
                yield None

    def _cycle_among(self, members: dict[Handler, None], node: str) -> Iterator[Cycle | None]:
        greatest: tuple[Holds, Handler] | None = None
        for member in members:
            for call in self._awaited.get(member, ()):
                if (
                    call.handler in members
                    and not call.begun
                    and (greatest is None or call.outranks(greatest[0]))
                ):
                    greatest = call, member
                yield None
        if greatest is not None and greatest[0].handler.pid.node == node:
            yield from self._shortest_cycle(*greatest, members)

    def _shortest_cycle(
        self, victim: Holds, caller: Handler, members: Container[Handler]
    ) -> Iterator[Cycle | None]:
        reached_by = {victim.handler: (caller, victim)}
        queue = deque([victim.handler])
        while caller not in reached_by:
            handler = queue.popleft()
            for call in self._awaited[handler]:
                if call.handler in members and call.handler not in reached_by:
                    reached_by[call.handler] = handler, call
                    queue.append(call.handler)
                yield None
        calls: list[Holds] = []
        while not calls or calls[-1] is not victim:
            caller, call = reached_by[caller]
            calls.append(call)
        yield Cycle(tuple(reversed(calls)))
