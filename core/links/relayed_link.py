"""Moves a relayed link to a better way, without a loss (`lane_move.py`). The node that has dialled the link does that.

It keeps dialling directly, and moves the lanes when that works twice in a row. While heartbeats are slow, it also dials through
other relays, and takes one if a whole dial through it is quicker than a heartbeat's round trip. The true cause may be an end that
pauses, or the link's own load. So the rest after each change of the relay is longer than the last one.
"""

import asyncio
import logging
from contextlib import suppress
from dataclasses import replace

from quorate.core.authentication.explanations import dial_error
from quorate.core.errors import LinkError
from quorate.core.goals import reachable
from quorate.core.host.hurry import patient_timeout
from quorate.core.runtime.timers import sleep
from quorate.core.values.frames import Lane

from .arbitration import Attempt
from .endpoint import Endpoint
from .lane_dial import Abandoned, LaneDial, RelayedDial
from .link import Link
from .ways import Ways

log = logging.getLogger("quorate.links")

SLOW = 0.25  # of `LinkConfig.probe_s`: a longer round trip is slow
REST_GROWTH, LONGEST_REST_S = 4, 600.0
_FAILURES = (OSError, UnicodeError, LinkError, Abandoned)  # of a dial


class RelayedLink:
    """Run its two coroutines side by side. They end when the link is direct or over."""

    def __init__(self, endpoint: Endpoint, ways: Ways, link: Link, attempt: Attempt) -> None:
        self._endpoint = endpoint
        self._ways = ways
        self._link = link
        self._attempt = attempt
        self._clock = endpoint.runtime.clock
        # Of two moves at once, the peer might accept one that this end cannot make.
        self._moving = asyncio.Lock()

    async def return_to_direct(self) -> None:
        """Move the lanes as soon as the peer can be reached directly."""
        endpoint, link, peer = self._endpoint, self._link, self._link.peer
        dial_s = endpoint.config.handshake_s / 2  # a move needs the rest, or it loses the link
        warned = answered = False
        while link.via and not link.over:
            try:
                for lane in link.relayed_lanes():
                    await self._try([lane], dial_s, moves=answered)
                answered = True  # a move to a way that is cut again immediately would lose the link
            except _FAILURES as error:
                answered = False
                if not warned and not link.over and not isinstance(error, Abandoned):
                    warned = True
                    why = dial_error(peer.address, error, dial_s)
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
        before_s, rest_s, rests_until = 0.0, config.backoff_max_s, 0.0
        while Lane.CONTROL in link.relayed_lanes() and not link.over:
            slow_s, before_s = min(before_s, link.round_trip_s()), link.round_trip_s()
            is_due = slow_s > SLOW * config.probe_s and self._clock.monotonic() >= rests_until
            if is_due and (via := self._ways.other_relay(link, asked)):
                with suppress(*_FAILURES):
                    await self._change_relay(via, slow_s)
                    rest_s = min(REST_GROWTH * rest_s, LONGEST_REST_S)
                    rests_until = self._clock.monotonic() + rest_s
            await sleep(self._clock, config.backoff_max_s)

    async def _change_relay(self, via: str, slow_s: float) -> None:
        # The control lane is last. If only the other one moves, the round trip stays long, and this is tried again.
        dial_s = min(slow_s, self._endpoint.config.probe_s)
        await self._try([Lane.SIGNALS, Lane.CONTROL], dial_s, moves=True, via=via)
        self._ways.proven = via
        reachable("links: a link leaves a slow relay")
        text = "%s: %s now relays the link to %s, whose round trip took %.1f s"
        log.info(text, self._endpoint.name, via, self._link.peer.name, slow_s)

    async def _try(self, lanes: list[Lane], dial_s: float, *, moves: bool, via: str = "") -> None:
        """Dial each lane within `dial_s`. With `moves`, then move them in that order. Raises one of `_FAILURES`."""
        endpoint, peer = self._endpoint, self._link.peer
        dials: dict[Lane, LaneDial] = {}
        try:
            for lane in lanes:
                dial = (
                    RelayedDial(endpoint, peer.name, lane, via)
                    if via
                    else LaneDial(endpoint, peer.address, lane)
                )
                dials[lane] = dial
                async with patient_timeout(self._clock, dial_s):
                    ident = await dial.identified()
                if ident.run != self._attempt.run:
                    raise Abandoned("the peer has restarted")
            if moves:
                await self._move(dials)
        finally:
            for dial in dials.values():
                dial.connection.abort("the lane has not moved")
                dial.forget()

    async def _move(self, dials: dict[Lane, LaneDial]) -> None:
        link, own = self._link, self._endpoint.ident(token=self._attempt.token)
        async with self._moving:
            if not all(map(link.may_move, dials)):
                raise Abandoned("the link is over, or a lane still moves")
            for lane, dial in dials.items():
                await dial.opened(replace(own, moves=True, via=dial.via))
                if not (dial.connection.is_open and link.may_move(lane)):
                    raise Abandoned("the link or the new connection is over")
                link.move(lane, dial.connection, dial.via)
