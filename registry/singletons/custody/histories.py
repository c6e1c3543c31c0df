"""What this node knows of the earlier owners of shards: their histories and checkpoints, and which of their nodes are there.

Whatever waits for a missing state gives up after `PATIENCE_S`. The state itself may hold acknowledged changes, so its entry stays for
`EXPIRY_S`. Few nodes run for that long, so those days are counted by the time of day. A wrong clock cannot shorten `PATIENCE_S`.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from math import inf

from quorate.consensus import Compare, KeyValue, Put, StoreError, unchanged
from quorate.core import Pid
from quorate.registry.records.deaths import NO_DEATHS, Row
from quorate.registry.records.keys import CHECKPOINTS, HISTORIES, entity_key
from quorate.registry.records.recent import Recent
from quorate.registry.records.singleton_records import (
    Checkpoint,
    Ending,
    History,
    Missing,
    decode_checkpoint,
    decode_history,
    encode_checkpoint,
    encode_history,
)
from quorate.registry.singletons.shards.lease import revision_of
from quorate.registry.singletons.shards.ledger import FENCE_BYTES
from quorate.registry.singletons.shards.site import Site

from .deposits import Deposits
from .machine import Outlook, outlook, without_void

PATIENCE_S = 600.0  # for which a node may be away, before the states that it may have are overdue
EXPIRY_S = 7 * 86_400.0  # after which an overdue state is given up, even if its class has `reconcile`
# While a partition may lack a state, its deletions and first writes leave empty records. With more of them, an overdue state is given up.
TRACES_LIMIT = 2000
DEAD_S = 1.0  # for which owners that start share the finding that a node is dead
SESSIONS_S = 0.1  # for which owners that start share one read of the sessions


class Histories:
    """The records are read from this node's copy of the store. Whatever decodes one raises `DecodeError`.

    `is_here(name, fence)` says whether this node has the state of an ownership, or may still get it from that.
    """

    def __init__(self, site: Site, deposits: Deposits, is_here: Callable[[bytes, int], bool]) -> None:
        self._site = site
        self._deposits = deposits
        self._is_here = is_here
        self._store = site.store
        self._members = site.directory.members
        self._lease_since = inf
        self._sessions: asyncio.Task[set[str] | None] | None = None
        self._watched: dict[str, int] = {}  # nodes that may have states, each with its last `nothing_before`
        self._has_news = False
        self._review_at = inf  # when the overdue states are looked at again
        self._dead: set[Pid] = set()
        self._decode = Recent(decode_history)  # a start also reads it several times

    # Records

    def stored(self, name: bytes) -> History:
        item = self._store.peek(HISTORIES + name).value
        return History() if item is None else self._decode(self._site.codec, item)

    def of(self, name: bytes) -> History:
        """The history without states that never existed. Otherwise, it would grow whenever an owner leaves nothing."""
        history = self.stored(name)
        return without_void(history, partial(self.outlook, name)) if history.missing else history

    def coming(self, name: bytes) -> list[Missing]:
        """The missing states that can still come."""
        return [one for one in self.stored(name).missing if self.outlook(name, one).can_come]

    def awaited(self, name: bytes) -> list[Missing]:
        """The missing states that can still come, and are not overdue."""
        return [one for one in self.stored(name).missing if self.outlook(name, one).is_awaited]

    def worth_keeping(self, name: bytes) -> list[int]:
        """The fences of the overdue states that need not expire yet."""
        overdue = [one for one in self.stored(name).missing if self.outlook(name, one) is Outlook.OVERDUE]
        if not overdue or self._traces(name) > TRACES_LIMIT:
            return []
        return [one.fence for one in overdue if self._missing_s(one) < EXPIRY_S]

    def _traces(self, name: bytes) -> int:
        records = self._store.peek_range(entity_key(name, b"")).value
        return sum(len(one.value) == FENCE_BYTES for one in records)

    def _missing_s(self, state: Missing) -> float:
        listed_s = self._site.clock.wall() - state.since if state.since else 0.0
        return max(listed_s, self.away_s(state.node))

    def outlook(self, name: bytes, state: Missing) -> Outlook:
        """See `machine.outlook`. If the answer may change, `has_news` will say when."""
        is_own = state.node == self._site.node.name
        found = outlook(
            state,
            self._members.get(state.node),
            is_here=self._is_here(name, state.fence) if is_own else None,
            is_away=not is_own and self.away_s(state.node) >= PATIENCE_S,
            is_deposited=lambda: state.fence in self._deposits.fences(name),
        )
        if found is Outlook.ON_NODE:
            self._watched.setdefault(state.node, self._nothing_before(state.node))
        elif found is Outlook.OVERDUE:
            self._review_at = min(self._review_at, self._site.now() + PATIENCE_S)
        return found

    def has_news(self) -> bool:
        """Whether an `outlook`, or `worth_keeping`, may have changed since the last call."""
        if self._site.now() >= self._review_at:
            self._review_at = inf
            self._has_news = True
        changed = [
            node
            for node, before in self._watched.items()
            if self._nothing_before(node) > before or self.away_s(node) >= PATIENCE_S
        ]
        for node in changed:
            del self._watched[node]
        has_news, self._has_news = self._has_news, False
        return has_news or bool(changed)

    def deposit_removed(self) -> None:
        self._has_news = True

    def _nothing_before(self, node: str) -> int:
        member = self._members.get(node)
        return 0 if member is None else member.nothing_before

    def checkpoint(self, name: bytes) -> KeyValue | None:
        return self._store.peek(CHECKPOINTS + name).value

    def saved_by(self, checkpoint: KeyValue | None) -> int:
        """The ownership that wrote a checkpoint; 0 if there is none."""
        return 0 if checkpoint is None else decode_checkpoint(self._site.codec, checkpoint).fence

    def as_known(self, name: bytes) -> list[Compare]:
        """The history and the checkpoint are still as this node knows them."""
        records = [HISTORIES + name, CHECKPOINTS + name]
        return [unchanged(key, revision_of(self._store.peek(key).value)) for key in records]

    def put(
        self,
        name: bytes,
        history: History,
        fence: int,
        node: str | None,
        row: Row | None = None,
        ending: Ending | None = None,
    ) -> Put:
        """Write `history`, with `fence` as the last ownership (0: the one that begins now), which may leave a state on `node`.

        Without `row`, the stored deaths are kept until an ownership ends in order. Without `ending`, the stored one is kept.
        """
        stored = self.stored(name)
        if row is None:
            row = NO_DEATHS if node is None else stored.row
        if ending is None:
            ending = stored.ending
        missing = tuple(map(self._stamped, history.missing))
        later = History(fence, node, missing, history.forgotten, history.given_up, row, ending)
        return Put(HISTORIES + name, encode_history(self._site.codec, later))

    def last_ending(self, name: bytes) -> Ending:
        """For a shard without an owner."""
        stored = self.stored(name)
        if stored.node is not None:
            return Ending.INTERRUPTED
        return stored.ending if stored.fence else Ending.CALM

    def _stamped(self, state: Missing) -> Missing:
        return state if state.since else replace(state, since=self._site.clock.wall())

    def put_checkpoint(self, name: bytes, fence: int, data: bytes) -> Put:
        """Raises `TooLarge`."""
        return Put(CHECKPOINTS + name, encode_checkpoint(self._site.codec, Checkpoint(fence, data)))

    # Nodes

    def lease_changed(self, *, is_valid: bool) -> None:
        self._lease_since = self._site.now() if is_valid else inf

    def away_s(self, node: str) -> float:
        """For how long a node has been no member. Only this node's present lease counts, so an outage of the store does not."""
        if node in self._members:
            return 0.0
        left_at = self._site.directory.left_at.get(node, -inf)
        return max(0.0, self._site.now() - max(self._lease_since, left_at))

    def found_dead(self, host: Pid) -> None:
        """This host has no session, and nothing listens at its address."""
        if host not in self._dead:
            self._dead.add(host)
            self._site.clock.call_later(DEAD_S, self._dead.discard, host)

    def is_worth_asking(self, name: bytes, state: Missing) -> bool:
        if state.fence in self._deposits.fences(name):
            return True
        if self._site.transport.never_links(state.node):
            return False  # that node fetches the singleton, if it has a state
        dead = state.node not in self._members and self._site.directory.hosts.get(state.node) in self._dead
        return not dead and self.outlook(name, state) is Outlook.ON_NODE

    async def has_session(self, node: str) -> bool:
        """Whether a node has a session, though it may not be a member yet. True if the store does not say."""
        if self._sessions is None:
            self._sessions = self._site.task(self._read_sessions())
            self._site.clock.call_later(SESSIONS_S, self._forget_sessions)
        holders = await asyncio.shield(self._sessions)
        return holders is None or node in holders

    async def _read_sessions(self) -> set[str] | None:
        try:
            return {session.holder for session in await self._store.sessions()}
        except StoreError:
            return None

    def _forget_sessions(self) -> None:
        self._sessions = None
