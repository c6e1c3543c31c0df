"""How the harness sees the owners of a node, simulated or real. It only reads and listens, so the run stays the same."""

from collections.abc import Iterable

from quorate.core.values.exports import Exports, Factory, declared, is_pool
from quorate.node import Node
from quorate.registry.description import description_of
from quorate.registry.objects.runtime import runtime_of
from quorate.registry.singletons.shards.activation import Activation
from quorate.registry.singletons.shards.message import Message
from quorate.registry.singletons.shards.site import ShardListener, Site


def site_of(node: Node) -> Site:
    return node.singletons.lowlevel.survey.keeper.site


def owning_nodes(node: Node) -> set[str]:
    """Return the nodes that own an object or hold a name, as far as this node knows. Without a session, it knows none."""
    if not node.store.session.valid():
        return set()
    owners = {record.node for record in site_of(node).directory.owners.values()}
    for scope in ("strong", "available"):
        owners.update(entry.pid.node for entry in node.registry.peek_names(scope=scope).value)
    return owners


def is_in_open_shard(server: object) -> bool:
    """Whether the shard of this object lets messages in. While it takes back the states of a move, it does not."""
    runtime = runtime_of(server)
    return runtime is not None and isinstance(runtime.keeper, Activation) and runtime.keeper.shard.is_open


def origin_of_state(server: object) -> dict[str, object]:
    """During `take_over`: the fence of the ownership in which this object starts, and whether its state comes from memory."""
    runtime = runtime_of(server)
    assert runtime is not None and isinstance(runtime.keeper, Activation)
    return {"ownership": runtime.keeper.shard.lease.fence, "from_memory": runtime.keeper.is_from_memory}


def has_own_work(exports: Iterable[object]) -> bool:
    """Whether an application has a job or a loop, which works without a message."""
    kinds: list[object] = []
    for thing in exports:
        if isinstance(thing, Exports):
            kinds += thing.servers().values()
        else:
            kinds.append(thing.kind if isinstance(thing, Factory) else declared(thing))
    descriptions = [description_of(kind) for kind in kinds if not is_pool(kind)]
    return any(one.runs or one.jobs for one in descriptions)


class ShardObserver:
    """A `ShardListener` that passes everything on to the listener that its node had before."""

    _next: ShardListener | None = None

    def join(self, node: Node) -> None:
        site = site_of(node)
        self._next = site.listener
        site.listen(self)

    def arrived(self, shard: bytes, message: Message) -> None:
        if self._next is not None:
            self._next.arrived(shard, message)

    def starts(self, one: Activation, state: object) -> None:
        if self._next is not None:
            self._next.starts(one, state)

    def stops(self, one: Activation, reason: object) -> None:
        if self._next is not None:
            self._next.stops(one, reason)
