"""Asks nodes by the admin protocol. All viewers share the connections and the recent answers.

A node that does not answer delays a viewer only once, and briefly. Its request stays under way, and the viewer gets the answer before.
"""

import asyncio
from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from typing import Any

from quorate.core import CallTimeout, Clock, QuorateError, RemoteError, Timer, timeout
from quorate.core.runtime.background import own_task
from quorate.operations.local_client import Client

PATIENCE_S = 0.35  # for which a viewer waits for an answer
FIRST_PATIENCE_S = 1.5  # the same for a node that has never been asked, which needs a handshake
FRESH_S = 0.4  # for which an answer serves all viewers
REQUEST_S = 5.0  # after which a request has failed, and the connection is made again
UNUSED_S = 5.0  # after which an answer is forgotten, and a connection is closed
REST = 500  # times as long as an expensive request took, before it is repeated

AT_ONCE = 2  # requests to one node, because some look at all singletons or processes ...
WAITING_LIMIT = 32  # ... and so many may wait for their turn; further ones are not made
URGENT = ("pulse", "cluster")  # these never wait
# These wait for other nodes, so each has its own turns, and more time.
SLOW = ("jobs", "names", "entity_counts", "entity_keys", "entity", "pools", "troubles", "story")
SLOW_REQUEST_S = 60.0
NOT_OFFERED = "the node is still starting, or its version of Quorate lacks this view"


@dataclass(slots=True)
class Answer:
    """The last `value` that a node has returned for a request. `error` is that of the last attempt, if it failed."""

    value: Any = None
    error: QuorateError | None = None
    version: object = None
    asked_at: float = float("-inf")
    took_s: float = 0.0
    used_at: float = 0.0
    wait_until: float = 0.0
    request: "asyncio.Task[None] | None" = None

    @property
    def current(self) -> bool:
        """Whether the node has answered the last request."""
        return self.error is None and self.request is None


class Peer:
    """The connection to one node, which is made when it is needed."""

    def __init__(self, clock: Clock, create: Callable[[], Client], patience_s: float) -> None:
        self.answers: dict[tuple[str, str], Answer] = {}
        self._clock = clock
        self._create = create
        self._patience_s = patience_s
        self._client: Client | None = None
        self._turns = asyncio.Semaphore(AT_ONCE)
        self._slow_turns = {op: asyncio.Semaphore(AT_ONCE) for op in SLOW}
        self._under_way = 0
        self._connecting = asyncio.Lock()

    async def ask(
        self, op: str, *args: object, version: object = None, fresh_s: float = FRESH_S, rest_s: float = 0.0
    ) -> Answer:
        """Return a recent answer to `page.<op>`, or one for this `version` of the node's data.

        The more time the request takes, the less often it is repeated, but at least every `rest_s` seconds.
        """
        now, patience_s = self._clock.monotonic(), self._patience_s
        if not self.answers:
            patience_s = max(patience_s, FIRST_PATIENCE_S)
        answer = self.answers.get(key := (op, repr(args))) or self.answers.setdefault(key, Answer())
        answer.used_at = now
        wanted = version is None or version != answer.version or answer.error is not None
        if (
            wanted
            and answer.request is None
            and (op in URGENT or self._under_way < WAITING_LIMIT)
            and now - answer.asked_at >= max(fresh_s, min(REST * answer.took_s, rest_s))
        ):
            self._under_way += 1
            answer.asked_at, answer.wait_until, answer.version = now, now + patience_s, version
            answer.request = own_task(self._update(answer, op, args))
        if answer.request is not None and now < answer.wait_until:
            with suppress(TimeoutError):
                async with timeout(self._clock, answer.wait_until - now):
                    await asyncio.wait([answer.request])
        return answer

    async def request(self, op: str, *args: object, timeout_s: float = REQUEST_S) -> Any:
        """Run `page.<op>`. Raises the errors of `AdminClient`."""
        async with self._connecting:
            if self._client is None:
                client = self._create()
                await client.connect()
                self._client = client
            client = self._client
        try:
            return await client.request(f"page.{op}", list(args), timeout_s=timeout_s)
        except RemoteError:
            raise
        except QuorateError:
            if self._client is client:
                self._client = None
                await client.close()
            raise

    def outdate(self) -> None:
        """Repeat each request when its answer is next wanted, because an action has changed something."""
        for answer in self.answers.values():
            if answer.request is None:
                answer.asked_at = float("-inf")

    async def close(self) -> None:
        requests = [answer.request for answer in self.answers.values() if answer.request is not None]
        for request in requests:
            request.cancel()
        await asyncio.gather(*requests, return_exceptions=True)
        if self._client is not None:
            await self._client.close()

    async def _update(self, answer: Answer, op: str, args: tuple[object, ...]) -> None:
        turns, timeout_s = (self._slow_turns[op], SLOW_REQUEST_S) if op in SLOW else (self._turns, REQUEST_S)
        try:
            async with nullcontext() if op in URGENT else turns:
                answer.value, answer.error = await self.request(op, *args, timeout_s=timeout_s), None
        except CallTimeout:
            answer.error = CallTimeout(f"the node has not answered for {timeout_s:g} s")
        except QuorateError as error:
            unknown = isinstance(error, RemoteError) and "has no operation" in error.text
            answer.error = QuorateError(NOT_OFFERED) if unknown else error.with_traceback(None)
        finally:
            self._under_way -= 1
            answer.request, answer.took_s = None, self._clock.monotonic() - answer.asked_at


class Peers:
    """The peers by their address. Without viewers, there are soon no connections and no timers."""

    def __init__(self, clock: Clock, create: Callable[[str], Client], patience_s: float = PATIENCE_S) -> None:
        self.clock = clock
        self.create = create
        self._patience_s = patience_s
        self._peers: dict[str, Peer] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._timer: Timer | None = None

    def __getitem__(self, address: str) -> Peer:
        if self._timer is None:
            self._timer = self.clock.call_later(UNUSED_S, self._forget_unused)
        if address not in self._peers:
            self._peers[address] = Peer(self.clock, lambda: self.create(address), self._patience_s)
        return self._peers[address]

    async def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        peers, self._peers = self._peers, {}
        await asyncio.gather(*(peer.close() for peer in peers.values()), *self._closing)

    def _forget_unused(self) -> None:
        since = self.clock.monotonic() - UNUSED_S
        for address, peer in list(self._peers.items()):
            peer.answers = {
                key: one for key, one in peer.answers.items() if one.used_at > since or one.request
            }
            if not peer.answers:
                self._closing.add(closing := own_task(self._peers.pop(address).close()))
                closing.add_done_callback(self._closing.discard)
        self._timer = self.clock.call_later(UNUSED_S, self._forget_unused) if self._peers else None
