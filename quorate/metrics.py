"""The state of a node as metrics for Prometheus. Needs `pip install 'quorate[metrics]'`.

    async with node:
        with NodeCollector(node):
            prometheus_client.start_http_server(9102)
            ...

The values are read when they are scraped, so they cost nothing in between. Each has the node's name in the label `node`.
"""

import asyncio
import os
import threading
from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import NamedTuple, Self

from prometheus_client import REGISTRY, CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from quorate.consensus import RaftStore

from .node import Node

ANSWER_S = 2.0  # how long a scrape from another thread waits for the node's event loop

GAUGES = {
    "responsive": "1 if the node's event loop has answered this scrape. If not, there are no other values.",
    "live": "0 if the node has failed and must be restarted.",
    "ready": "1 if names and singletons are available on the node.",
    "linked_nodes": "The number of nodes that the node has a link with.",
    "singletons": "The number of singletons in the cluster.",
    "store_has_leader": "1 if the node knows a leader.",
    "store_is_leader": "1 if the node leads.",
    "store_term": "The term of the last leader. It rises with each election.",
    "store_revision": "The revision of the node's copy of the store.",
    "store_keys": "The number of keys in the node's copy of the store.",
    "replica_running": "1 if a node that keeps the log has replied lately. Only the leader reports it.",
    "replica_behind_entries": "The number of committed entries that a node lacks. Only the leader reports it.",
    "clock_skew_seconds": "By how much the wall clock of the peer is ahead.",
    "lane_queued_bytes": "What waits in the send queue.",
}
COUNTERS = {  # since the link was made; by the fields of `LaneStats`
    "bytes_sent": "Bytes sent to the peer.",
    "bytes_received": "Bytes received from the peer.",
    "messages_sent": "Messages sent to the peer.",
    "suspended": "How often a sender had to wait for room in the send queue.",
    "refused": "Messages that were not sent, because the queue was full or the rate used up.",
    "throttled_s": "Seconds for which the cap on the rate has held the lane back.",
}


class _Sample(NamedTuple):
    gauge: str
    value: float
    labels: Mapping[str, str] = MappingProxyType({})


class NodeCollector(Collector):
    """The metrics of a node, which are in `registry` during a `with` block. Create it on the node's event loop.

    It can be scraped on that loop or from any other thread.
    """

    def __init__(self, node: Node, registry: CollectorRegistry = REGISTRY) -> None:
        self._node = node
        self._registry = registry
        self._loop = asyncio.get_running_loop()
        self._thread = threading.current_thread()
        self._process = os.getpid()

    def __enter__(self) -> Self:
        self._registry.register(self)
        return self

    def __exit__(self, *exc: object) -> None:
        self._registry.unregister(self)

    def describe(self) -> list[Metric]:
        """Return all metrics, without values. A registry refuses a second collector with the same ones."""
        return [_family(gauge) for gauge in (*GAUGES, *COUNTERS)]

    def collect(self) -> list[Metric]:
        """Return the metrics that have a value now."""
        families: dict[str, Metric] = {}
        for name, value, labels in self._read():
            family = families.get(name) or families.setdefault(name, _family(name))
            family.add_sample(
                family.name + "_total" * (name in COUNTERS), {"node": self._node.name, **labels}, float(value)
            )
        return list(families.values())

    def _read(self) -> list[_Sample]:
        """A node may only be used on its own loop."""
        if os.getpid() != self._process:  # the node stays with the parent of a forked process
            return []
        if self._loop.is_closed():
            return [_Sample("responsive", False)]
        if threading.current_thread() is self._thread:
            return list(self._samples())

        async def read() -> list[_Sample]:
            return list(self._samples())

        reading = asyncio.run_coroutine_threadsafe(read(), self._loop)
        try:
            return reading.result(ANSWER_S)
        except TimeoutError:
            return [_Sample("responsive", False)]

    def _samples(self) -> Iterator[_Sample]:
        node, health = self._node, self._node.health()
        yield _Sample("responsive", True)
        yield _Sample("live", health.live)
        yield _Sample("ready", health.ready)
        try:
            store, singletons = node.store, node.singletons
        except RuntimeError:  # the node is not open yet
            return
        status = store.status()
        yield _Sample("linked_nodes", len(node.nodes()))
        yield _Sample("singletons", singletons.count())
        yield _Sample("store_has_leader", status.leader is not None)
        yield _Sample("store_is_leader", status.leader == node.name)
        yield _Sample("store_term", status.term)
        yield _Sample("store_revision", status.revision)
        yield _Sample("store_keys", status.keys)
        for one in store.members() if isinstance(store, RaftStore) else ():
            if one.behind is not None:
                yield _Sample("replica_running", bool(one.running), {"replica": one.node})
                yield _Sample("replica_behind_entries", one.behind, {"replica": one.node})
        for peer, link in node.link_stats().items():
            if link.skew_s is not None:
                yield _Sample("clock_skew_seconds", link.skew_s, {"peer": peer})
            for lane, stats in (("control", link.control), ("signals", link.signals)):
                labels = {"peer": peer, "lane": lane}
                yield _Sample("lane_queued_bytes", stats.queued_bytes, labels)
                yield from (_Sample(name, getattr(stats, name), labels) for name in COUNTERS)


def _family(name: str) -> Metric:
    if name in COUNTERS:
        return CounterMetricFamily(
            f"quorate_lane_{name.replace('throttled_s', 'throttled_seconds')}", COUNTERS[name]
        )
    return GaugeMetricFamily(f"quorate_{name}", GAUGES[name])
