"""The rushes of the bank workload: concurrent calls of `def` methods on one entity, which share their commits.

A turnstile gives each visitor the next place. Each reply, also of a read or a refusal, names the last place and its visitor.
What must hold: in the end that visitor has that place, nobody has two, and nobody has one whose call had no effect.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import quorate
from quorate.core import sleep
from quorate.jepsen_like.history import History
from quorate.jepsen_like.verdict import Verdict, judge

from .base import probe
from .context import RunContext
from .wallet_moments import RUSHED

CALL_S, JAM_S = 3.0, 0.05


@dataclass
class Queue:
    places: quorate.Table[int, int]


class Turnstile(quorate.Durable[Queue], name="bank-turnstile"):
    @quorate.raises(PermissionError)
    def enter(self, visitor: int) -> list[int]:
        if visitor % 5 == 0:
            raise PermissionError(*self.last())
        places = self.state.places
        places[len(places)] = visitor
        return self.last()

    async def jam(self) -> None:
        """Let the next calls queue up."""
        await sleep(self.node.lowlevel.runtime.clock, JAM_S)

    def last(self) -> list[int]:
        places = self.state.places
        return [len(places) - 1, places[len(places) - 1]] if places else []

    def visitors(self) -> list[int]:
        return list(self.state.places.values())


KEYS = ("turnstile/0", "turnstile/1")


async def rush(context: RunContext, node: quorate.Node, key: str, visitors: Sequence[int]) -> None:
    """A read follows each visitor. Some calls have a key."""
    ref = node.entity(Turnstile, key).within(CALL_S)

    async def call(visitor: int | None) -> None:
        try:
            if visitor is None:
                seen = await ref.call(Turnstile.last)
            else:
                seen = await (ref if visitor % 3 else ref.once(visitor)).call(Turnstile.enter, visitor)
        except PermissionError as refusal:
            seen = list(refusal.args)
        except quorate.QuorateError as error:
            if error.outcome == "no" and visitor is not None:
                context.note("witness", "turned away", key, visitor)
            return
        if seen:
            context.note("witness", "place", key, seen)
            quorate.reachable(RUSHED)

    async def jam() -> None:
        with suppress(quorate.QuorateError):
            await ref.call(Turnstile.jam)

    await asyncio.gather(jam(), *(call(one) for visitor in visitors for one in (visitor, None)))


async def note_visitors(context: RunContext, node: str, limit_s: float) -> None:
    """At the end, record what each turnstile has."""

    async def read(key: str) -> None:
        ref = context.node(node).entity(Turnstile, key).within(CALL_S)
        context.note("witness", "visitors", key, await ref.call(Turnstile.visitors))

    for key in KEYS:
        await probe(context, node, key, limit_s, partial(read, key))


def check_rushes(history: History) -> Verdict:
    ends = {op.key: op.value for op in history.notes("visitors")}
    replies = history.notes("place")
    problems = [f"{key} could not be read after the heal" for key in KEYS if key not in ends]
    for key, visitors in ends.items():
        times = Counter(visitors)
        problems += [f"{key}: visitor {one} has {count} places" for one, count in times.items() if count > 1]
        problems += [
            f"{key}: a reply has shown visitor {visitor} at place {place}, which is not stored"
            for place, visitor in (op.value for op in replies if op.key == key)
            if visitors[place : place + 1] != [visitor]
        ]
        problems += [
            f"{key}: visitor {op.value} has a place, although the outcome of the call was 'no'"
            for op in history.notes("turned away")
            if op.key == key and op.value in times
        ]
    return judge(
        "rushes", problems, len(ends), f"{len(replies):,} replies to concurrent calls show what is stored"
    )
