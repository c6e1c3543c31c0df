"""Describes the pools for the operator's page, and tells their runners from the other nodes."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict
from typing import Any, get_args

from quorate.pools.declaration import MANAGERS
from quorate.pools.orders import pool_of
from quorate.pools.status import PoolStatus, Stage
from quorate.registry.records.members import Member

RUNNERS_LIMIT = 100  # of a pool that are listed; all are counted
STAGES: tuple[Stage, ...] = get_args(Stage)


def is_runner(member: Member | None) -> bool:
    """Runners come and go with the work, so they are shown with their pool, and not among the nodes."""
    return member is not None and pool_of(member.labels.roles, dict(member.labels.tags)) is not None


def count_pools(members: Iterable[Member]) -> int:
    """The number of pools that these members export."""
    kinds = frozenset[str]().union(*(one.exports for one in members))
    return sum(kind.startswith(MANAGERS) for kind in kinds)


def boots_fail(status: PoolStatus) -> bool:
    """Whether the last runner that the pool has started did not boot, and that was recently."""
    return bool(status.manager and status.last_error)


def plain_pool(status: PoolStatus, *, with_runners: bool) -> dict[str, Any]:
    """Describe a pool. Its `state` is "ok", "failing", or "unknown" if its manager has not replied."""
    runners = sorted(status.runners, key=lambda one: (STAGES.index(one.stage), one.version, one.id))
    groups = Counter((one.stage, one.version) for one in runners)
    working = [one for one in runners if one.stage in ("ready", "draining")]
    facts = "name", "min", "max", "max_concurrency", "waiting", "failed_boots", "last_error"
    return {
        **{field: getattr(status, field) for field in facts},
        "state": "failing" if boots_fail(status) else "ok" if status.manager else "unknown",
        "manager": status.manager or None,
        "count": len(runners),
        "busy": sum(one.busy for one in runners),
        "slots": len(working) * status.max_concurrency,
        "groups": [
            {"stage": stage, "version": version, "count": n} for (stage, version), n in groups.items()
        ],
        "runners": [asdict(one) for one in runners[:RUNNERS_LIMIT]] if with_runners else [],
    }
