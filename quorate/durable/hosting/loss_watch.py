"""Tells all nodes that the state store has lost writes, so that what is due in the older states runs without a call.

An owner notices a loss at its next read or write, and the oldest member by its `Audit`. That node puts the record `LOSS`. Then all
owners check their claims, the objects of an ended claim start again, and `hint_search.py` starts the released partitions.
For the claims that end, see `stores/losses.py`.
"""

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf

from quorate.consensus import Event, Put, StoreError, Watch
from quorate.durable.objects.runtime import DurableRuntime
from quorate.durable.outbox.post import Failing, Post, Stalled, can_save
from quorate.durable.stores.checked import Adapted
from quorate.durable.stores.homes import States
from quorate.durable.stores.losses import NO_PART, Audit, history_of
from quorate.durable.stores.owned import Stores
from quorate.durable.stores.port import Fence
from quorate.durable.stores.records import LOSS
from quorate.durable.stores.tenancy import Tenancy
from quorate.registry.singletons.shards.activation import Activation
from quorate.registry.singletons.shards.shard import Shard
from quorate.registry.singletons.shards.site import Site

from .shard_storage import storage_of, stored_by

log = logging.getLogger("quorate.registry")

ROUND_S = 5.0
UNCHECKED = ". A write that was under way may have landed on them. To prevent that, add `save_since`: see help(quorate.StateStore)"


class LossWatch:
    def __init__(self, site: Site, shards: Mapping[bytes, Shard], stores: Stores, post: Post) -> None:
        self._site, self._stores, self._post = site, stores, post
        self._shards = shards
        self._watch: Watch | None = None
        self._audit: Audit | None = None
        self._round_at = -inf
        self._announced = 0  # of `Losses.count`

    def open(self) -> None:
        self._watch = self._site.store.watch(LOSS, self._lost)

    def close(self) -> None:
        if self._watch is not None:
            self._watch.cancel()
        self._audit_only(None)

    def look(self) -> None:
        """Call this periodically."""
        site = self._site
        if site.now() < self._round_at or (tenancy := self._stores.tenancy) is None or tenancy.has_eras:
            return
        oldest = min((one.session for one in site.directory.members.values() if one.has_states), default=None)
        audits = oldest == site.store.session.id and not self._stores.homes.layout().moves
        self._audit_only(tenancy if audits and site.store.session.valid() else None)
        self._round_at = inf
        site.task(self._round())

    def _audit_only(self, tenancy: Tenancy | None) -> None:
        if self._audit is not None and self._audit.tenancy is not tenancy:
            self._audit.close()
            self._audit = None
        if self._audit is None and tenancy is not None:
            site, fence_of = self._site, partial(self._fence_of, tenancy)
            self._audit = Audit(tenancy, site.store, site.clock, self._stores.losses, fence_of)

    async def _fence_of(self, tenancy: Tenancy, name: bytes) -> Fence | None:
        """A node makes one call at a time for each owner."""
        read, shard = partial(tenancy.database.fence, name), self._shards.get(name)
        return await (read() if shard is None else storage_of(shard).owned().run(read, patience_s=0).result())

    async def _round(self) -> None:
        stores, audit = self._stores, self._audit
        with suppress(Exception):  # probes and owners report a database that does not reply
            if audit is not None:
                await audit.look()
        with suppress(StoreError):
            await stores.losses.announced(stores.states)
            if (losses := stores.losses.count) != self._announced:
                await stores.store.txn([], [Put(LOSS, b"")])
                self._announced = losses
                _report(stores.states)
        self._round_at = self._site.now() + ROUND_S

    def _lost(self, _: Sequence[Event]) -> None:
        site = self._site
        self._stores.losses.follow()
        site.starts.add(lambda shard: site.task(self._check(shard)), list(self._shards.values()))
        site.starts.add(_wake, list(self._post.failing.values()))

    async def _check(self, shard: Shard) -> None:
        storage = None if shard.over else stored_by(shard)
        if storage is not None and storage.may_have_states() and await storage.owned().has_lost_a_claim():
            self._site.starts.add(_touch, list(shard.active.values()))


def _report(states: States) -> None:
    what = "was replaced or restored" if history_of(states) else "lacks writes that it had confirmed"
    more = UNCHECKED if isinstance(states, Adapted) and states.save_since is None else ""
    log.warning(
        "the state store (%s) %s. All nodes go on from the states that it has now%s. Check what callers have done with the "
        "replies of lost writes: unlike a message of after_save, a plain call is not undone on both sides",
        *(states.name, what, more),
    )


def _touch(one: Activation) -> None:
    """If its claim has ended, the write is refused, and the object starts again."""
    journal = one.runtime.journal if isinstance(one.runtime, DurableRuntime) else None
    if journal is not None and can_save(journal):
        journal.change_apart(NO_PART, None)
        journal.save_later()


def _wake(outbox: Failing) -> None:
    """The older state of an entity that has stopped may have other messages."""
    if isinstance(outbox, Stalled):
        outbox.until = -inf
