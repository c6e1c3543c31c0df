"""The stored state of one node: its stores, its post, and the parts that look after what no object does."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

from quorate.durable.entities.catalog import Catalog
from quorate.durable.entities.entities import Entities
from quorate.durable.outbox.entrance import Entrance
from quorate.durable.outbox.post import Post
from quorate.durable.outbox.stored import report_removal
from quorate.durable.reminders.stock import ReminderStock
from quorate.durable.reminders.waker import wakes_of_node
from quorate.durable.stores.homes import Opener
from quorate.durable.stores.mover import Mover
from quorate.durable.stores.owned import Owned, Stores
from quorate.durable.stores.port import StateStore
from quorate.durable.stores.sweeper import Sweeper
from quorate.registry import Singletons
from quorate.registry.placement.identities import identity_of
from quorate.registry.records.statuses import Hidden
from quorate.registry.records.troubles import Trouble
from quorate.registry.singletons.parts import Parts
from quorate.registry.singletons.shards.shard import Shard

from .hint_search import HintSearch
from .loss_watch import LossWatch
from .outbox_troubles import troubles_of_outboxes
from .shard_storage import OwnedStorage, storage_of


class NodeStorage:
    """The `Storage`. `states` is the state store that the node's settings name. Without an `opener`, it cannot follow a move."""

    def __init__(self, parts: Parts, states: StateStore | None = None, opener: Opener | None = None) -> None:
        site, shards = parts.host.site, parts.host.shards
        node, store, directory = site.node, site.store, site.directory
        self._site, self._shards, self._router = site, shards, parts.router
        overtime, deleting = node.lowlevel.kernel.scheduler.overtime, partial(report_removal, node)
        stores = self.stores = Stores(store, site.groups, site.clock, overtime, site.task, states, deleting)
        if opener is not None:
            stores.homes.equip(opener)
        self.post = Post(node, store, directory, site.ref, site.task)
        self.reminders = ReminderStock(stores)
        self.wakes = wakes_of_node(site.clock, site.due)
        self.sweeper = Sweeper(stores)
        self.mover = Mover(node.name, stores, lambda: directory.members.values(), self._owned)
        self.catalog = Catalog(
            site,
            shards,
            stores,
            lambda one: storage_of(one).owned(),
            lambda one, key: storage_of(one).is_due(key),
        )
        start = partial(parts.wants.add_partition, for_call=False)
        self._hint_search = HintSearch(parts.host.partitions, stores, site.starts, shards, start)
        self._loss_watch = LossWatch(site, shards, stores, self.post)
        self.after_save = Entrance(node.lowlevel.kernel, directory, partial(identity_of, store)).after_save
        parts.router.after_save = self.after_save  # the direct way
        self.serve = self.catalog.serve

    def open(self) -> None:
        self.sweeper.open()
        self._hint_search.open()
        self._loss_watch.open()

    def look(self) -> None:
        self.mover.look()
        self._hint_search.look()
        self._loss_watch.look()

    def close(self) -> None:
        self.sweeper.close()
        self._hint_search.close()
        self._loss_watch.close()

    async def disconnect(self) -> None:
        await self.stores.homes.close()

    # Shards

    def of_shard(self, shard: Shard) -> OwnedStorage:
        return OwnedStorage(shard, self)

    def _owned(self, name: bytes) -> Owned | None:
        shard = self._shards.get(name)
        return None if shard is None else storage_of(shard).owned()

    # Admission and health

    def agrees(self) -> bool:
        return self.stores.setting.agrees()

    async def difference(self) -> str:
        return await self.stores.setting.difference()

    async def probed(self) -> None:
        if (availability := self.stores.availability) is not None:
            await availability.first_probe()

    def why_not(self) -> str:
        availability = self.stores.availability
        return "" if availability is None else availability.why_not()

    def why_restart(self) -> str:
        availability = self.stores.availability
        return "" if availability is None else availability.why_restart

    def failing_outboxes(self) -> int:
        return len(self.post.failing)

    def troubles(self, wall: float) -> list[Trouble]:
        return troubles_of_outboxes(self._site, self.post, wall)

    # For `Singletons`

    def entities(
        self,
        identity: Callable[[], str],
        confirm: Callable[[str], Awaitable[str]],
        concurrency: int,
        timeout_s: float,
    ) -> Entities[Any]:
        return Entities(self.catalog, self._router, identity, confirm, concurrency, timeout_s)

    async def hidden_states(self) -> Hidden:
        return await self.sweeper.hidden_states()

    async def accept_state_store(self) -> None:
        await self.sweeper.accept_state_store()


def node_storage(singletons: Singletons) -> NodeStorage:
    """That of a node, with all that it offers on this floor. This opens it."""
    return cast("NodeStorage", singletons.lowlevel.storage.get())
