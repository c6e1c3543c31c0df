"""What a partition and its entities need from the node that they run on."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from quorate.consensus import Store
from quorate.core import Clock, ProcessNode, Ref
from quorate.registry.backlog import Backlog
from quorate.registry.records.keys import decode_name
from quorate.registry.records.txn_groups import TxnGroups
from quorate.registry.states.owned import Owned

from .pacer import Pacer
from .reminders import Reminders
from .singleton import Singleton


@dataclass(frozen=True, slots=True)
class Surroundings:
    """See the module. `name` is the encoded name of the partition; `ref` takes the encoded key of an entity."""

    node: ProcessNode
    kind: type[Singleton[Any]]
    name: bytes
    store: Store
    groups: TxnGroups
    session: int
    gate: Callable[[], bool]
    lasts_s: Callable[[], float]
    patience_s: Callable[[], float]
    park_s: float
    siblings: set[object]  # the partitions of this class that run on the node
    backlog: Backlog
    pacer: Pacer
    task: Callable[[Coroutine[Any, Any, None]], "asyncio.Task[None]"]
    encode_state: Callable[[object, str], bytes]
    decode_state: Callable[[bytes], object]
    ref: Callable[[bytes], Ref[Any]]
    may_lack: Callable[[], bool]  # see `Checkpoints`
    owned: Owned
    reminders: Reminders

    @property
    def clock(self) -> Clock:
        return self.node.runtime.clock

    def describe(self, key: bytes) -> str:
        """An entity in the words of the log."""
        return f"the entity {decode_name(key)!r} ({self.kind.__qualname__})"
