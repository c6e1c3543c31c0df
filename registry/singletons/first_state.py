"""The state with which a singleton is created: an ordinary checkpoint, whose fence is lower than that of any owner."""

from typing import Any

from quorate.consensus import Put
from quorate.core import ConfigError
from quorate.registry.description import description_of
from quorate.registry.objects.singleton import Singleton, state_types
from quorate.registry.objects.versions import marked
from quorate.registry.records.keys import CHECKPOINTS, entity_key
from quorate.registry.records.singleton_records import Checkpoint, SingletonSpec, encode_checkpoint
from quorate.registry.singletons.shards.ledger import CREATOR, fence_bytes
from quorate.registry.singletons.shards.site import Site


class FirstState:
    """Checks and encodes a state. Raises `ConfigError`, `EncodeError` and `TooLarge`."""

    def __init__(self, site: Site, kind: type[Singleton[Any]], state: object) -> None:
        name, exports = kind.__name__, site.node.exports
        if description_of(kind).durable:
            raise ConfigError(
                f"{name} is a Durable, whose state only its own methods can write, so nothing was created. Give it a method "
                "`open` that fills the state if it is still empty, and returns whether it did. Then call "
                f"`await (await node.singleton(name)).call({name}.open, ...)`"
            )
        if kind.take_over is Singleton.take_over:
            raise ConfigError(f"{name} needs a method take_over to get its first state; nothing was created")
        if exports.startable(exports.known_as(kind)) is None:  # a client need not export the class
            for part in state_types(kind):
                exports.export(part)
        self._data = site.encode_state(marked(kind, state), "state")
        self._checkpoint = encode_checkpoint(site.codec, Checkpoint(CREATOR, self._data))

    def put(self, name: bytes, want: SingletonSpec) -> Put:
        """The write after which the first owner of this singleton finds the state."""
        if (partition := want.partition(name)) is None:
            return Put(CHECKPOINTS + name, self._checkpoint)
        return Put(entity_key(partition, name), fence_bytes(CREATOR) + self._data)
