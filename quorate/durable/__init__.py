"""Stored state: `Durable` objects, reminders, outboxes, and the stores that keep them. The registry reaches it through one port."""

lazy from .entities.entities import Entities, EntityInfo, EntityResult
lazy from .models.table import Table
lazy from .objects import Durable, yields_unsaved
lazy from .outbox.delivery import delivery_key
lazy from .outbox.refusals import Refused, on_refused
lazy from .stores.address import state_store
lazy from .stores.port import Fence, StateStore, StateWrite
lazy from .transactions.blocks import commit, transaction
lazy from .transactions.way import delivery_attempt

__all__ = [
    "Durable",
    "Entities",
    "EntityInfo",
    "EntityResult",
    "Fence",
    "Refused",
    "StateStore",
    "StateWrite",
    "Table",
    "commit",
    "delivery_attempt",
    "delivery_key",
    "on_refused",
    "state_store",
    "transaction",
    "yields_unsaved",
]
