"""Before an owner starts, it asks the nodes of earlier owners for the states that they have left: all concurrently."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from quorate.core import Backoff, Pid, timeout
from quorate.registry.grace import in_jeopardy, jeopardy_over, resumptions
from quorate.registry.logs import log_about
from quorate.registry.records.keys import decode_name, noun_of
from quorate.registry.records.singleton_records import Missing
from quorate.registry.routing.messages import ParkedStateOffer, ParkedStateRequest
from quorate.registry.singletons.shards.lease import RETRY_S, Lease

from .keeper import Keeper
from .machine import Outlook

LINK_S = 1.0  # for a link that has to be made first, before the end of its session proves that a node is dead
JUST_LEFT_S = 2.0  # a node that has been away for longer is dialled too, but a start does not wait for that
LEAST_S = 0.001  # of a wait, because a timer may fire early
MAX_WAIT_S = 1.0  # between two requests for a state. The link may be lost meanwhile


class Inquiry:
    def __init__(self, keeper: Keeper, lease: Lease) -> None:
        self._keeper = keeper
        self._lease = lease
        self._site = lease.site
        self._asked: dict[int, asyncio.Future[ParkedStateOffer | None]] = {}  # by fence
        self._dialling: dict[Pid, asyncio.Future[None]] = {}  # done if the dial is refused

    async def newest(
        self, wanted: list[Missing], usable: Callable[[ParkedStateOffer, Missing], bool]
    ) -> ParkedStateOffer | None:
        """Return the first usable one of the `wanted` states that is available."""

        async def ask(node: str) -> ParkedStateOffer | None:
            with suppress(TimeoutError):  # a node that does not reply is not asked for older states either
                for one in wanted:
                    offer = await self._ask_with_lease(one) if one.node == node else None
                    if offer is not None and usable(offer, one):
                        return offer
            return None

        asking = {node: self._site.task(ask(node)) for node in dict.fromkeys(one.node for one in wanted)}
        try:
            for one in wanted:
                if (offer := await asking[one.node]) is not None and offer.fence == one.fence:
                    return offer
            return None
        finally:
            for task in asking.values():
                task.cancel()

    def answered(self, fence: int, offer: ParkedStateOffer | None) -> None:
        if (answer := self._asked.get(fence)) is not None and not answer.done():
            answer.set_result(offer)

    def host_down(self, host: Pid) -> None:
        """There is no link to this host. If nothing listens there, a request need not wait for one any longer."""
        no_link = self._dialling.get(host)
        if no_link is not None and not no_link.done() and self._refuses(host):
            no_link.set_result(None)

    def _refuses(self, host: Pid) -> bool:
        problem = self._site.node.lowlevel.link_problem(host.node)
        return problem is not None and problem.refused

    async def _ask_with_lease(self, missing: Missing) -> ParkedStateOffer | None:
        """A node may have been silent because of an outage. The shard cannot start during that, so ask again afterwards."""
        session = self._site.store.session
        while True:
            before = resumptions(session)
            try:
                offer = await self._ask(missing)
            except TimeoutError:
                if not in_jeopardy(session) and resumptions(session) == before:
                    self._report_silent(missing)
                    raise
            else:
                if offer is not None or not in_jeopardy(session):
                    return offer
            await jeopardy_over(session)

    def _report_silent(self, missing: Missing) -> None:
        lease = self._lease
        text = f"the {noun_of(lease.name)} %r starts without the state that it may have left on %s (fence %d), because that node does not respond"
        term = decode_name(lease.name)
        log_about(self._site.node, term, lease.fence).warning(text, term, missing.node, missing.fence)

    async def _ask(self, missing: Missing) -> ParkedStateOffer | None:
        """Return what an earlier owner left on its node, or in the store; None if that is nothing, or if the node is dead.

        A node that can be reached replies even if it has lost its session. Raises `TimeoutError` if the node is
        alive and does not reply.
        """
        site, lease, histories, node = self._site, self._lease, self._keeper.histories, missing.node
        answer: asyncio.Future[ParkedStateOffer | None] = site.kernel.loop.create_future()
        self._asked[missing.fence] = answer
        no_link: asyncio.Future[None] = site.kernel.loop.create_future()
        began, just_left = site.now(), histories.away_s(node) < JUST_LEFT_S
        waits = Backoff(RETRY_S, MAX_WAIT_S)  # its node may be busy with thousands of such requests
        # A large state may take longer, while its parts keep arriving.
        while (
            left_s := max(began, self._keeper.bulk.progress_at(node)) + site.config.ask_s - site.now()
        ) > 0:
            is_deposited = missing.fence in self._keeper.deposits.fences(lease.name)
            can_come = is_deposited or histories.outlook(lease.name, missing) is Outlook.ON_NODE
            if not (lease.valid() and can_come):
                return None
            there = site.pid if is_deposited or node == site.pid.node else site.directory.hosts.get(node)
            reachable = there is not None and site.transport.reachable(there)
            if there is not None and reachable:
                site.send(there, lease.name, ParkedStateRequest(site.pid, missing.fence))
                if not site.transport.linked(there):  # if the dial is refused or takes long, the node is dead
                    self._dialling[there] = no_link
                    reachable = just_left and not no_link.done() and site.now() < began + LINK_S
                    if reachable:
                        left_s = min(left_s, max(began + LINK_S - site.now(), LEAST_S))
            if not reachable and node not in site.directory.members and not await histories.has_session(node):
                if there is not None and (no_link.done() or self._refuses(there)):
                    histories.found_dead(there)
                return answer.result() if answer.done() else None
            with suppress(TimeoutError):
                async with timeout(site.clock, min(waits.next_s(), left_s)):
                    awaited: list[asyncio.Future[Any]] = [answer] if no_link.done() else [answer, no_link]
                    await asyncio.wait(awaited, return_when=asyncio.FIRST_COMPLETED)
            if answer.done():
                return answer.result()
        raise TimeoutError
