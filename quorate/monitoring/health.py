"""Decides whether a node is live and ready, for the checks of process managers and load balancers."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from quorate.consensus import Session, Store, Timing
from quorate.consensus.engines.kinds import is_etcd, is_replica
from quorate.consensus.engines.sql.store import SqlStore
from quorate.consensus.node_session import NodeSession
from quorate.registry import Singletons
lazy from quorate.durable.stores.layout import Layout
lazy from quorate.durable.stores.records import LAYOUT

if TYPE_CHECKING:
    from quorate.durable.stores.voters import VoterStates


@dataclass(frozen=True, slots=True)
class Health:
    """The health of a node. `why` says what is wrong, and is empty if the node is ready. See `docs/monitoring.md`.

    If a node is not `live`, restart its process. That never depends on other nodes, or on a database that is merely away.
    The node has failed, or its database or etcd keeps refusing its password, or its SQLite file is gone.
    A node that waits for the store during its grace is live, but not ready.

    It is `ready` while it has a session, its copy of the store is current, and it is neither draining nor isolated, whichever node
    leads. With `states="voters"`, a node that keeps the log also needs a current replica of the states. With
    a database as `store` or `states`, the node must be able to write to it. A node is not ready while a class fails on it
    that nodes of an older `version` can start.
    """

    live: bool
    ready: bool
    why: str = ""


def health_of(
    failure: Exception | None,
    store: Store | None,
    singletons: Singletons | None,
    states: "VoterStates | None",
    timing: Timing,
    why_no_session: Callable[[], str],
) -> Health:
    """Judge a node by its parts. `store` is None until it is open, and `singletons` until the whole node is."""
    if failure is not None:
        return Health(live=False, ready=False, why=str(failure))
    if (isinstance(store, SqlStore) or is_etcd(store)) and (why := store.why_restart()):
        return Health(live=False, ready=False, why=why)
    if singletons is not None and (why := singletons.lowlevel.why_restart()):
        return Health(live=False, ready=False, why=why)
    if (
        states is not None
        and store is not None
        and Layout.decode(store.peek(LAYOUT).value).has_left(states.name)
    ):
        states = None
    if states is not None and states.why_restart:
        return Health(live=False, ready=False, why=states.why_restart)
    if store is None or store.status().role == "stopped":
        why = "the node is not open"
    elif not store.session.valid():
        why = _how_long_waited(store.session) + why_no_session()
    elif singletons is None:
        why = "the node is still starting"
    elif singletons.draining:
        why = "the node is draining: it hands its singletons over, and takes no others"
    elif singletons.isolated:
        why = (
            "the node is isolated: it reaches the store, but not the nodes that serve. Check its network and its address. "
            'If the nodes are not meant to reach each other, set topology="none"'
        )
    elif is_replica(store) and (waited_s := store.commit_wait_s()) > 2 * timing.busy_ttl_s:
        why = f"the voters have committed nothing for {waited_s:.0f} s, although writes wait. Look at their disks"
    elif isinstance(store, SqlStore) and (refusal := store.why_no_writes()):
        why = refusal
    else:
        why = (
            _why_behind(store, timing)
            or singletons.lowlevel.why_no_states()
            or singletons.why_worse_than_older()
        )
    if not why and states is not None:
        why = states.why_not_current()
    return Health(live=True, ready=not why, why=why)


def _how_long_waited(session: Session) -> str:
    """The beginning of the reason, if the node waits for the store."""
    if not isinstance(session, NodeSession) or (waited_s := session.waited_s()) is None:
        return ""
    return f"the node waits for the store ({waited_s:.0f} s of its grace of {session.grace_s:g} s): "


def _why_behind(store: Store, timing: Timing) -> str:
    """Say whether the node lacks entries that the leader committed long ago.

    The node's own commit index cannot tell, because it does not include entries that have not arrived. A number of
    entries would be no good limit either, because a busy node is thousands behind for some milliseconds.
    """
    # A node applies the entry that opens its session, so it was current then.
    behind_s = min(store.age_s(), store.session.age_s())
    if behind_s <= 2 * timing.busy_ttl_s:  # the last confirmed keepalive may be one lifetime old
        return ""
    return f"this node's copy of the store is up to {behind_s:.0f} s behind the leader's"
