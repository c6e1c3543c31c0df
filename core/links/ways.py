"""Chooses the way of a link: direct, or through a third node that reaches both ends (`relay.py`).

The direct dial begins first. If it fails or stays unanswered, and the peer is a member, other nodes are asked to relay, one
after the other. The first connection on which the peer identifies itself is used. The next dial goes on with those that were not asked.
In a large cluster that would take long, so one dial at a time then asks many. The relay that was found last is always asked first.

Later, `relayed_link.py` moves a relayed link to a better way.
"""

import asyncio
import math
import ssl
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain, islice

from quorate.core.authentication.ident import Ident
from quorate.core.errors import HandshakeFailed, LinkError
from quorate.core.runtime.background import own_task
from quorate.core.runtime.timers import timeout
from quorate.core.values.frames import Lane

from .endpoint import Endpoint
from .lane_dial import LaneDial, RelayedDial
from .link import Link
from .peer_table import PeerTable
from .target import Target

RELAYS_ASKED, RELAYS_SWEPT = 4, 36  # in one dial; in one that asks many, two in each step
STEPS = 4  # in `LinkConfig.probe_s`. After each step without an answer, one more relay is asked
STEPS_AFTER_FAILURE = 2  # of the direct dial, because calls to a dead node wait for them
SEARCHES_LIMIT = 1000  # peers for which it is remembered who was asked

Found = tuple[LaneDial, Ident]


@dataclass(slots=True)
class _Search:
    """What the failed dials of one peer have tried."""

    asked: set[str] = field(default_factory=set)
    patient: bool = False  # the last one has given up a relay that may only have been slow
    exhausted: bool = False  # all were asked once
    until: float = math.inf  # a later dial begins anew, because the peer may have been linked meanwhile


class Ways:
    """Those of one node."""

    def __init__(self, endpoint: Endpoint, peers: PeerTable) -> None:
        self._endpoint = endpoint
        self._peers = peers
        self._clock = endpoint.runtime.clock
        self._searches: dict[str, _Search] = {}
        self._sweeping = False  # a dial asks many
        self.proven = ""  # the relay that was found last

    async def first_lane(self, target: Target) -> Found:
        """Connect the control lane, until the peer has identified itself. Raises what the direct dial has raised."""
        direct, found = LaneDial(self._endpoint, target.address, Lane.CONTROL), None
        dials = [direct]
        try:
            if target.name is not None and self._endpoint.members is not None:
                found = await self._race(target.name, dials)
            else:
                found = direct, await direct.identified()
            return found
        finally:
            for dial in dials:
                if found is None or dial is not found[0]:
                    dial.connection.abort("the dial failed or was cancelled")
                    dial.forget()

    async def _race(self, name: str, dials: list[LaneDial]) -> Found:
        step_s = self._endpoint.config.probe_s / STEPS
        under_way = {own_task(dials[0].identified()): dials[0]}
        config, now, search = self._endpoint.config, self._clock.monotonic(), self._searches.get(name)
        search = search if search is not None and now < search.until else _Search()
        search.until = now + 4 * (config.handshake_s + config.backoff_max_s)
        sweeps = bool(search.asked) and not (search.exhausted or self._sweeping)
        self._sweeping |= sweeps
        relays, patient, search.patient = self._relays(name, search, sweeps=sweeps), search.patient, False
        failure: BaseException | None = None
        ends_at = 0.0  # after the failure
        try:
            while True:
                with suppress(TimeoutError):
                    async with timeout(self._clock, step_s):
                        await asyncio.wait(under_way, return_when=asyncio.FIRST_COMPLETED)
                for task in [task for task in under_way if task.done()]:
                    dial, error = under_way.pop(task), task.exception()
                    if error is None and (not dial.via or task.result().relays):
                        self._searches.pop(name, None)
                        self.proven = dial.via or self.proven
                        return dial, task.result()
                    if error is not None and not dial.via:
                        if not _may_be_cut(error):
                            raise error
                        failure, ends_at = error, self._clock.monotonic() + STEPS_AFTER_FAILURE * step_s
                    elif failure is not None and isinstance(error, LinkError) and error.refused:
                        raise failure  # the relay too finds that nothing listens
                if failure is not None and not patient and self._clock.monotonic() >= ends_at:
                    search.patient = bool(under_way)
                    raise failure
                # A node that has just joined may become known as a member only during the dial.
                for via in self._next_relays(name, dials, islice(relays, 1 + sweeps)):
                    dials.append(RelayedDial(self._endpoint, name, Lane.CONTROL, via))
                    under_way[own_task(dials[-1].identified())] = dials[-1]
                if failure is not None and not under_way:
                    raise failure
        finally:
            self._sweeping &= not sweeps
            for task in under_way:
                task.cancel()
            if under_way:
                await asyncio.gather(*under_way, return_exceptions=True)

    def _next_relays(self, to: str, dials: list[LaneDial], others: Iterator[str]) -> list[str]:
        members, asked = self._endpoint.members, {to, *(dial.via for dial in dials)}
        if members is None or not self._endpoint.may_relay_to(to):
            return []
        proven = [self.proven] if self.proven not in asked and members.may_relay(self.proven) else []
        return [name for name in dict.fromkeys(chain(proven, others)) if name not in asked]

    def _relays(self, to: str, search: _Search, *, sweeps: bool) -> Iterator[str]:
        """The nodes to ask in one dial."""
        able = self._able_to_relay(to, search.asked)
        self._searches[to] = search
        if len(self._searches) > SEARCHES_LIMIT:
            del self._searches[next(iter(self._searches))]
        for name in islice(able, RELAYS_SWEPT if sweeps else RELAYS_ASKED):
            if name in search.asked:  # all were asked, so the search begins again
                search.asked.clear()
                search.exhausted = True
            search.asked.add(name)
            yield name

    def other_relay(self, link: Link, asked: set[str]) -> str:
        """The next node to ask in place of a link's relay, or "" if there is none. It is added to `asked`."""
        able = self._able_to_relay(link.peer.name, asked)
        for name in able:
            if name != link.via:
                if name in asked:  # all were asked
                    asked.clear()
                asked.add(name)
                return name
        return ""

    def _able_to_relay(self, to: str, asked: set[str]) -> Iterator[str]:
        """Those that were `asked` come last, and members come before other linked nodes.

        Apart from that, those that this node hears come first, each kind from a random one on.
        """
        members = self._endpoint.members
        assert members is not None
        draw = self._endpoint.runtime.entropy.random()

        def rotated(names: list[str]) -> list[str]:
            start = int(draw * len(names))
            return names[start:] + names[:start]

        links = {link.peer.name: link for link in self._peers.links()}
        heard = rotated([name for name, link in links.items() if not link.via and link.is_heard()])
        unlinked = rotated([name for name in members.names() if name not in links])
        unheard = [name for name, link in links.items() if not link.via and not link.is_heard()]
        others = [name for name in chain(heard, unlinked, unheard) if name not in (to, self._endpoint.name)]
        # A node has no record before there is a leader, and after its session has expired.
        unlisted = {name for name, link in links.items() if link.peer.relays and not members.may_relay(name)}
        others.sort(key=lambda name: (name in asked, name in unlisted))
        return (name for name in others if name in unlisted or members.may_relay(name))


def _may_be_cut(error: BaseException) -> bool:
    """Whether a dial may have failed on its way. Otherwise the peer has answered, and would say the same to a relay."""
    return type(error) is HandshakeFailed or (
        isinstance(error, OSError) and not isinstance(error, ssl.SSLError)
    )
