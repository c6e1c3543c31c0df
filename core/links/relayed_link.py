"""Moves a relayed link to a better way, without a loss (`lane_move.py`). The node that has dialled the link does that.

It keeps dialling directly, and moves the lanes when that works twice in a row. While heartbeats are slow, it also dials through
other relays. It takes one if that whole dial is quicker than a heartbeat's round trip, which a slow end of the link prevents.
"""

import asyncio
import logging
from contextlib import suppress
from dataclasses import replace

from quorate.core.authentication.explanations import dial_error
from quorate.core.errors import LinkError
from quorate.core.goals import reachable
from quorate.core.runtime.hurry import patient_timeout
from quorate.core.runtime.timers import sleep, timeout
from quorate.core.values.frames import Lane

from .arbitration import Attempt
from .endpoint import Endpoint
from .lane_dial import Abandoned, LaneDial, RelayedDial
from .link import Link
from .ways import STEPS, Ways

log = logging.getLogger("quorate.links")

_FAILURES = (OSError, UnicodeError, LinkError, Abandoned)  # of a dial


class RelayedLink:
    """Run its two coroutines side by side. They end when the link is direct or over."""

    def __init__(self, endpoint: Endpoint, ways: Ways, link: Link, attempt: Attempt) -> None:
        self._endpoint = endpoint
        self._ways = ways
        self._link = link
        self._attempt = attempt
        self._clock = endpoint.runtime.clock
        self._moving = (
            asyncio.Lock()
        )  # of two moves at once, the peer might accept one that this end cannot make

    async def return_to_direct(self) -> None:
        """Move the lanes as soon as the peer can be reached directly."""
        endpoint, link, peer = self._endpoint, self._link, self._link.peer
        warned = answered = False
        while link.via and not link.over:
            try:
                async with patient_timeout(self._clock, endpoint.config.handshake_s):
                    for lane in link.relayed_lanes():
                        await self._try(LaneDial(endpoint, peer.address, lane), lane, moves=answered)
                answered = True  # a move to a way that is cut again immediately would lose the link
            except _FAILURES as error:
                answered = False
                if not warned and not link.over and not isinstance(error, Abandoned):
                    warned = True
                    why = dial_error(peer.address, error, endpoint.config.handshake_s)
                    log.warning(
                        "%s: %s relays the link to %s, because %s. If these nodes must stay apart, forbid their link in the topology, "
                        "or set links=LinkConfig(relay=False)",
                        endpoint.name,
                        link.via,
                        peer.name,
                        why,
                    )
            if link.via:
                await sleep(self._clock, endpoint.config.backoff_max_s)
        if not link.via:
            reachable("links: a relayed link returns to the direct way")
            level = logging.WARNING if warned else logging.INFO
            log.log(level, "%s: the link to %s is direct again", endpoint.name, peer.name)

    async def leave_slow_relays(self) -> None:
        """Try one other relay at each look, if the round trip was long at this look and at the last one."""
        link, config = self._link, self._endpoint.config
        asked: set[str] = set()
        before_s = 0.0
        while Lane.CONTROL in link.relayed_lanes() and not link.over:
            slow_s, before_s = min(before_s, link.round_trip_s()), link.round_trip_s()
            if slow_s > config.probe_s / STEPS and (via := self._ways.other_relay(link, asked)):
                with suppress(*_FAILURES):
                    await self._change_relay(via, slow_s)
                    before_s = 0.0
            await sleep(self._clock, config.backoff_max_s)

    async def _change_relay(self, via: str, slow_s: float) -> None:
        """A peer on 0.6.0 takes the new way for the direct one, so it refuses further moves of this link."""
        endpoint, link, former = self._endpoint, self._link, self._link.via
        for lane in (Lane.SIGNALS, Lane.CONTROL):  # the round trip stays long until both have moved
            await self._try(RelayedDial(endpoint, link.peer.name, lane, via), lane, moves=True, dial_s=slow_s)
        self._ways.proven = via
        reachable("links: a link leaves a slow relay")
        log.warning(
            "%s: %s now relays the link to %s, because a round trip through %s took %.1f s",
            *(endpoint.name, via, link.peer.name, former, slow_s),
        )

    async def _try(self, dial: LaneDial, lane: Lane, *, moves: bool, dial_s: float | None = None) -> None:
        """Return if the peer has answered within `dial_s`, and with `moves` if the lane has moved. Raises `_FAILURES`."""
        link = self._link
        try:
            async with timeout(self._clock, dial_s):
                ident = await dial.identified()
            async with self._moving:
                if ident.run != self._attempt.run or not link.may_move(lane):
                    raise Abandoned("the link is over, or the lane still moves")
                if moves:
                    own = self._endpoint.ident(token=self._attempt.token)
                    await dial.opened(replace(own, moves=True, via=dial.via))
                    if not (dial.connection.is_open and link.may_move(lane)):
                        raise Abandoned("the link or the new connection is over")
                    link.move(lane, dial.connection, dial.via)
        finally:
            dial.connection.abort("the lane has not moved")
            dial.forget()
