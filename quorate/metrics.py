"""The state of a node as metrics for Prometheus. Needs `pip install 'quorate[metrics]'`.

    async with node:
        with NodeCollector(node):
            prometheus_client.start_http_server(9102)
            ...

The values are read when they are scraped, so they cost nothing in between. Each has the node's name in the label `node`.
For a web server with several workers, and for prometheus_client's multiprocess mode, see `quorate.shared_metrics`.
The work of a scrape on the event loop grows with the number of links, runners and locks, but not with that of other names or singletons.
"""

import asyncio
import logging
import os
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import NamedTuple, Self, TypeVar

from prometheus_client import REGISTRY, CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from quorate.consensus import RaftStore
from quorate.consensus.node_session import NodeSession
from quorate.registry.names.survey import NameSurvey
from quorate.registry.records.drops import decode_drops
from quorate.registry.records.job_records import RESULTS
from quorate.registry.records.keys import DROPS, decode_name
from quorate.registry.records.literals import text_of_name
from quorate.registry.records.state_events import Drop
from quorate.registry.records.statuses import PAUSED

from .monitoring.checks import ANSWER_S, call_on_loop
from .monitoring.job_census import JobCensus, JobCounts
from .monitoring.peer_traffic import PeerTraffic, lasting_name
from .monitoring.troubles import list_troubles
from .node import Node, pools_managed_by
from .operations.parked import count_at_risk
from .operations.pools import STAGES, boots_fail, is_runner
from .pools.status import PoolStatus

log = logging.getLogger("quorate.node")

T = TypeVar("T")

AT_A_TIME = 50  # singletons that are described in one turn of the event loop: about a millisecond

GAUGES = {
    "responsive": "1 if the node's event loop has answered this scrape. If not, the node reports no other metric.",
    "live": "0 if the node has failed and must be restarted.",
    "ready": "1 if the node has a session, is up to date, and is neither draining nor isolated.",
    "isolated": "1 if the serving nodes cannot reach the node. It then gives up the objects that others call.",
    "draining": "1 if the node hands its singletons over, and takes no others.",
    "loop_delay_seconds": "The longest delay of the event loop in about the last 10 s, sampled twice a second.",
    "memory_bytes": "The resident size of the operating system process. Only on Linux.",
    "processes": "The number of processes on the node.",
    "mailboxes_over_limit": "The number of processes whose mailbox has reached its limit.",
    "session_left_seconds": "For how long the session is certainly alive without another keepalive.",
    "grace_seconds": "For how long the node would wait for the store now. See `grace_s`.",
    "store_waiting_seconds": "For how long the node has been waiting for the store; 0 if it does not wait.",
    "linked_nodes": "The number of nodes that the node has a link with.",
    "link_relayed": "1 if the link to the peer goes through another node, because the direct way is cut.",
    "link_cut": "1 for each member that the node cannot link with, not even through another node.",
    "singletons": "The number of singletons in the cluster.",
    "singletons_owned": "The number of singletons and shards that the node owns.",
    "singletons_unowned": "The number of singletons and shards without an owner that are neither paused nor failing.",
    "singletons_failing": "The number of singletons and shards whose last start has failed.",
    "singletons_paused": "The number of paused singletons.",
    "outboxes_failing": "The number of objects on the node that have a failing or refused message in their outbox.",
    "oldest_unsaved_seconds": "The age of the oldest change that an object on the node has not saved yet; 0 if there is none.",
    "save_overdue_seconds": "By how much the oldest unsaved change is older than the longest period of saves among the node's classes: 5 s, or a `copy_every_s`.",
    "states_parked": "The number of states that are parked on the node, and may have acknowledged changes. A shard of entities counts as one.",
    "states_dropped_lately": "States dropped in the whole cluster, also by nodes that have stopped, until an hour after the last drop for that reason.",
    "names": "The number of names that processes and locks on the node hold.",
    "group_members": "The number of memberships that processes on the node have in groups and topics.",
    "lock_longest_hold_seconds": "For how long the oldest lock in the cluster has been held; 0 if none is held.",
    "lock_longest_wait_seconds": "For how long the oldest waiter for a lock in the cluster has waited; 0 if none waits.",
    "troubles": "The number of things that keep failing in the cluster, up to 50.",
    "trouble": "1 for each thing that keeps failing in the cluster, with the type of its last error, and its cure.",
    "jobs": "The number of periodic jobs in the cluster.",
    "jobs_late": "The number of jobs whose next run is overdue by more than a minute.",
    "jobs_failed": "The number of jobs whose last run has not succeeded, unless they are paused.",
    "jobs_paused": "The number of paused jobs.",
    "store_has_leader": "1 if the node knows a leader.",
    "store_is_leader": "1 if the node leads.",
    "store_term": "The term of the last leader. It rises with each election.",
    "store_revision": "The revision of the node's copy of the store.",
    "store_keys": "The number of keys in the node's copy of the store.",
    "store_commit_index": "The last entry that the node knows to be committed.",
    "store_applied_index": "The last entry that the node has applied.",
    "log_bytes": "The size of the log on disk.",
    "store_commit_wait_seconds": "For how long writes have waited in the node's log without any commit.",
    "log_fsync_p99_seconds": "The 99th percentile of the log's syncs in the last minute, if there were any.",
    "snapshot_bytes": "The size of the newest snapshot.",
    "snapshot_index": "The last entry in the newest snapshot.",
    "disk_free_bytes": "The free space for the data directory.",
    "replica_running": "1 if a node that keeps the log has replied lately. Only the leader reports it.",
    "replica_behind_entries": "The number of committed entries that a node lacks. Only the leader reports it.",
    "clock_skew_seconds": "By how much the wall clock of the peer is ahead.",
    "lane_queued_bytes": "The bytes that wait in the send queue.",
}
COUNTERS = {  # since the node was opened; those of lanes since the link was made
    "loop_blocked": "How often code has blocked the event loop for longer than `ProcessConfig.slow_s`.",
    "calls_refused": "Calls of the node that have raised `CallRefused`, because their callee was overloaded.",
    "process_crashes": "Processes on the node that have crashed.",
    "supervisor_restarts": "How often a supervisor on the node has decided to restart a child.",
    "session_losses": "Sessions that the node has lost.",
    "session_resumptions": "Waits for the store after which the node has kept its session.",
    "claims_replaced": "Claims of the node that a registration with `replace=True` has ended.",
    "claims_lost": "Claims that the node has lost with its lease, or in a conflict. A drain or a release does not count.",
    "ownership_changes": "How often a singleton or shard of the cluster has lost or changed its owner.",
    "states_dropped": "States that the node has dropped although they may have had unsaved changes, by the reason.",
    "job_runs": "Runs of jobs that have ended on the node, or that it has found interrupted.",
    "lane_bytes_sent": "Bytes sent to the peer.",
    "lane_bytes_received": "Bytes received from the peer.",
    "lane_messages_sent": "Messages sent to the peer.",
    "lane_suspended": "How often a sender had to wait for room in the send queue.",
    "lane_refused": "Messages that were not sent, because the queue was full or the rate used up.",
    "lane_throttled_seconds": "Seconds for which the cap on the rate has held the lane back.",
}
PER_SINGLETON = {
    "singleton_fence": "The fence of a singleton that the node owns. It rises with each ownership.",
    "singleton_mailbox_messages": "The number of messages that wait for a singleton on the node.",
    "singleton_failed_starts": "How often in a row a singleton has failed to start. Each node reports it.",
}
PER_JOB = {  # of the first jobs that are late or have failed, and the first others
    "job_late_seconds": "By how much the next run of a job is overdue.",
    "job_failed": "1 if the last run of a job has not succeeded, unless it is paused.",
    "job_duration_seconds": "How long the last run of a job has taken.",
}
PER_POOL = {  # only the node of a pool's manager reports these
    "pool_runners": "The number of runners of a pool in a stage.",
    "pool_min_runners": "The number of runners that a pool keeps.",
    "pool_max_runners": "The number of runners that a pool may have.",
    "pool_busy_slots": "The number of slots of a pool that are in use.",
    "pool_waiting_callers": "The number of callers that wait for a slot of a pool.",
    "pool_failing": "1 if the last runner that a pool has started did not boot, and that was recently.",
}
POOL_COUNTERS = {
    "pool_failed_boots": "Runners that did not boot, since the pool's manager began on the node."
}
_COUNTERS = COUNTERS | POOL_COUNTERS
_GAUGES = GAUGES | PER_SINGLETON | PER_JOB | PER_POOL


class _Sample(NamedTuple):
    metric: str
    value: float | None  # None: it does not apply
    labels: Mapping[str, str] = frozendict()


class NodeCollector(Collector):
    """The metrics of a node, which are in `registry` during a `with` block. Create it on the node's event loop.

    It can be scraped on that loop or from any other thread. With `per_singleton`, scrapes from another thread also get
    the metrics in `PER_SINGLETON`, with the labels `name` and `kind`. Scrapes on the loop do not, because they would block it.

    Metrics of individual jobs cover 100 late or failed jobs, and 100 others. With many jobs, the counts of jobs are those
    of the previous scrape. The counters of a link or a pool start from 0 with each link or manager. Links to runners are
    left out. Peers with random names share a label, such as `client-*`, and their counters are summed.
    """

    def __init__(
        self, node: Node, registry: CollectorRegistry = REGISTRY, *, per_singleton: bool = False
    ) -> None:
        self._per_singleton = per_singleton
        self._warned = False
        self._census: JobCensus | None = None
        self._traffic = PeerTraffic()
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
        return [_family(name) for name in (*_GAUGES, *_COUNTERS)]

    def collect(self) -> list[Metric]:
        """Return the metrics that have a value now."""
        families: dict[str, Metric] = {}
        for name, value, labels in self._read():
            if value is None:
                continue
            family = families.get(name) or families.setdefault(name, _family(name))
            family.add_sample(
                family.name + "_total" * (name in _COUNTERS),
                {"node": self._node.name, **labels},
                float(value),
            )
        return list(families.values())

    def _read(self) -> list[_Sample]:
        """A node may only be used on its own loop."""
        if os.getpid() != self._process:  # the node stays with the parent of a forked process
            return []
        if threading.current_thread() is self._thread and not self._loop.is_closed():
            if self._per_singleton and not self._warned:
                self._warned = True
                log.warning(
                    "the metrics per singleton are left out, because a scrape on the event loop would block it. Serve "
                    "them from a thread, for example with prometheus_client.start_http_server"
                )
            return self._samples()
        try:
            samples = self._on_loop(self._samples)
        except TimeoutError:
            return [_Sample("responsive", False)]
        return samples + self._read_singletons() if self._per_singleton else samples

    def _samples(self) -> list[_Sample]:
        node = self._node
        if self._census is None:
            with suppress(RuntimeError):  # the node is not open yet
                self._census = JobCensus(
                    node.store, node.singletons.lowlevel.survey.directory, node.lowlevel.runtime.clock
                )
        if self._census is None:
            return [*_samples(node)]
        counts = self._census.read()
        return [
            *_samples(node),
            *_link_samples(node, self._traffic),
            *(() if counts is None else _job_samples(counts)),
            *_trouble_samples(node, counts),
        ]

    def _read_singletons(self) -> list[_Sample]:
        """Visit the loop once for each few singletons. If it stops responding, return none instead of some."""
        samples: list[_Sample] = []
        try:
            names = self._on_loop(partial(_reported_names, self._node))
            for start in range(0, len(names), AT_A_TIME):
                samples += self._on_loop(
                    partial(_singleton_samples, self._node, names[start : start + AT_A_TIME])
                )
        except TimeoutError:
            return []
        return samples

    def _on_loop(self, read: Callable[[], T]) -> T:
        return call_on_loop(self._loop, read, ANSWER_S)


def _samples(node: Node) -> Iterator[_Sample]:
    health = node.health()
    yield _Sample("responsive", True)
    yield _Sample("live", health.live)
    yield _Sample("ready", health.ready)
    try:
        store, singletons = node.store, node.singletons
    except RuntimeError:  # the node is not open yet
        return
    vitals, status, kernel, tally = (
        node.vitals(),
        store.status(),
        node.lowlevel.kernel,
        singletons.lowlevel.tally,
    )
    names = NameSurvey(node.registry)
    values = {
        "draining": singletons.draining,
        "isolated": singletons.isolated,
        "loop_delay_seconds": vitals.loop_delay_s,
        "loop_blocked": kernel.scheduler.slow_reports,
        "memory_bytes": vitals.memory_bytes,
        "processes": len(kernel.cells),
        "calls_refused": kernel.overload.refused,
        "process_crashes": kernel.crashes,
        "supervisor_restarts": kernel.restarts,
        "mailboxes_over_limit": len(kernel.mailboxes.over_limit),
        "session_left_seconds": vitals.session_left_s,
        "session_losses": store.session.losses,
        "linked_nodes": len(node.nodes()),
        "singletons": singletons.count(),
        "singletons_owned": len(tally.owned_by(node.name)),
        "singletons_unowned": len(tally.unowned),
        "singletons_failing": len(tally.failing),
        "singletons_paused": len(tally.paused),
        "outboxes_failing": 0
        if (storage := singletons.lowlevel.storage.made) is None
        else storage.failing_outboxes(),
        "oldest_unsaved_seconds": vitals.oldest_unsaved_s,
        "save_overdue_seconds": vitals.save_overdue_s,
        "states_parked": count_at_risk(singletons.lowlevel.survey.keeper),
        "lock_longest_hold_seconds": names.longest_hold_s(),
        "lock_longest_wait_seconds": names.longest_wait_s(),
        "ownership_changes": tally.ownerships_ended,
        "store_has_leader": status.leader is not None,
        "store_is_leader": status.leader == node.name,
        "store_term": status.term,
        "store_revision": status.revision,
        "store_keys": status.keys,
        "store_commit_index": vitals.commit_index,
        "store_applied_index": vitals.applied_index,
        "log_bytes": vitals.log_bytes,
        "store_commit_wait_seconds": vitals.commit_wait_s,
        "log_fsync_p99_seconds": vitals.fsync_p99_s,
        "snapshot_bytes": vitals.snapshot_bytes,
        "snapshot_index": vitals.snapshot_index,
        "disk_free_bytes": vitals.free_disk_bytes,
    }
    yield from (_Sample(name, value) for name, value in values.items())
    if isinstance(session := store.session, NodeSession):
        yield _Sample("grace_seconds", session.grace_s)
        yield _Sample("store_waiting_seconds", session.waited_s() or 0.0)
        yield _Sample("session_resumptions", session.resumptions)
    for one in store.members() if isinstance(store, RaftStore) else ():
        if one.behind is not None:
            yield _Sample("replica_running", bool(one.running), {"replica": one.node})
            yield _Sample("replica_behind_entries", one.behind, {"replica": one.node})
    yield from (_Sample("job_runs", tally.job_runs[result], {"result": result}) for result in RESULTS)
    yield from _registry_samples(node)
    yield from _drop_samples(node)
    for pool in pools_managed_by(node):
        yield from _pool_samples(pool)


def _registry_samples(node: Node) -> Iterator[_Sample]:
    yield _Sample("group_members", node.registry.lowlevel.replicator.own.member_count)
    for scope, counts in node.registry.lowlevel.claim_counts().items():
        yield _Sample("names", counts.held, {"scope": scope})
        yield _Sample("claims_replaced", counts.replaced, {"scope": scope})
        yield _Sample("claims_lost", counts.lost, {"scope": scope})


def _drop_samples(node: Node) -> Iterator[_Sample]:
    own, of_cluster = node.singletons.lowlevel.site.reports.events.drops, Counter[str]()
    for entry in decode_drops(node.store.peek(DROPS).value):
        of_cluster[entry.trouble.method] += entry.trouble.failures
    for reason in Drop:
        yield _Sample("states_dropped", own[reason], {"reason": reason.value})
        yield _Sample("states_dropped_lately", of_cluster[reason.value], {"reason": reason.value})


def _job_samples(counts: JobCounts) -> Iterator[_Sample]:
    yield _Sample("jobs", counts.total)
    yield _Sample("jobs_late", counts.late)
    yield _Sample("jobs_failed", counts.failed)
    yield _Sample("jobs_paused", counts.paused)
    for job in (*counts.troubled, *counts.others):
        name = text_of_name(job.singleton)
        labels = {"name": name, "method": job.job or ""}  # Prometheus has its own label "job"
        yield _Sample("job_late_seconds", job.late_s, labels)
        yield _Sample("job_failed", job.failed and job.state != PAUSED, labels)
        yield _Sample("job_duration_seconds", job.last_duration_s, labels)


def _trouble_samples(node: Node, jobs: JobCounts | None) -> Iterator[_Sample]:
    """The port has no authentication, so they have neither names of objects nor texts of errors."""
    troubles = list_troubles(node.store, node.singletons.lowlevel.survey.directory, jobs)
    yield _Sample("troubles", len(troubles))
    for one in troubles:
        yield _Sample(
            "trouble",
            1,
            {"kind": one["kind"], "what": one["title"], "error": one["brief"], "cure": one["cure"]},
        )


def _pool_samples(pool: PoolStatus) -> Iterator[_Sample]:
    labels = {"pool": pool.name}
    for stage in STAGES:
        yield _Sample(
            "pool_runners", sum(one.stage == stage for one in pool.runners), labels | {"stage": stage}
        )
    yield _Sample("pool_min_runners", pool.min, labels)
    yield _Sample("pool_max_runners", pool.max, labels)
    yield _Sample("pool_busy_slots", sum(one.busy for one in pool.runners), labels)
    yield _Sample("pool_waiting_callers", pool.waiting, labels)
    yield _Sample("pool_failing", boots_fail(pool), labels)
    yield _Sample("pool_failed_boots", pool.failed_boots, labels)


def _link_samples(node: Node, traffic: PeerTraffic) -> Iterator[_Sample]:
    """Of peers that share a label, a gauge shows the worst."""
    members = node.singletons.lowlevel.survey.directory.members
    for peer in sorted({lasting_name(one) for one in node.cut_links() if not is_runner(members.get(one))}):
        yield _Sample("link_cut", 1, {"peer": peer})
    links = {peer: link for peer, link in node.link_stats().items() if not is_runner(members.get(peer))}
    for peer, names in groupby(sorted(links, key=lasting_name), lasting_name):
        some = [links[name] for name in names]
        skews = [link.skew_s for link in some if link.skew_s is not None]
        yield _Sample("clock_skew_seconds", max(skews, key=abs, default=None), {"peer": peer})
        yield _Sample("link_relayed", any(link.via for link in some), {"peer": peer})
    for (peer, lane, name), value in traffic.read(links).items():
        metric = "lane_throttled_seconds" if name == "throttled_s" else f"lane_{name}"
        yield _Sample(metric, value, {"peer": peer, "lane": lane})


def _reported_names(node: Node) -> list[bytes]:
    """The encoded names of the singletons that this node owns, and of those that fail to start."""
    try:
        tally = node.singletons.lowlevel.tally
    except RuntimeError:  # the node is not open yet
        return []
    owned = tally.owned_by(node.name)
    return [*owned, *tally.failing.difference(owned)]


def _singleton_samples(node: Node, names: list[bytes]) -> list[_Sample]:
    samples = []
    for name in map(decode_name, names):
        status = node.singletons.status_of(name)
        if status is None:  # it was removed during the scrape
            continue
        labels = {"name": text_of_name(name), "kind": status.kind}
        if status.failed_starts:
            samples.append(_Sample("singleton_failed_starts", status.failed_starts, labels))
        if status.owner == node.name:
            samples.append(_Sample("singleton_fence", status.fence, labels))
            pid = node.singletons.pid_of(name)
            if pid is not None and (cell := node.lowlevel.kernel.find(pid)) is not None:
                samples.append(_Sample("singleton_mailbox_messages", cell.waiting(), labels))
    return samples


def _family(name: str) -> Metric:
    if name in _COUNTERS:
        return CounterMetricFamily(f"quorate_{name}", _COUNTERS[name])
    return GaugeMetricFamily(f"quorate_{name}", _GAUGES[name])
