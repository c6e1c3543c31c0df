"""The view of the names: registered processes, locks and groups."""

import asyncio
import shlex
from collections.abc import Mapping
from typing import Any

from .cluster import LOCK_WAIT_S, Cluster
from .names import Names
from .peers import Peer
from .query import Query

FRESH_S = 0.9  # between two looks at all names
REST_S = 5.0  # the same at most, if there are many
COUNTS = ("strong", "available", "members", "replaced", "lost")


async def read_names(peer: Peer, query: Query, names: Names, *, states: bool) -> dict[str, Any]:
    """The `data` of the view. `counts` is None until the node has answered. Metadata is shown only with `states`."""
    args = query.filter, query.offset, query.limit, not names.hidden
    answer, opened = await asyncio.gather(
        peer.ask("names", *args, fresh_s=FRESH_S, rest_s=REST_S), _opened(peer, query, names, states)
    )
    page = answer.value or {"counts": None, "total": 0, "rows": []}
    return {
        "counts": page["counts"],
        "problem": answer.error and str(answer.error),
        "total": page["total"],
        "offset": query.offset,
        "rows": [_shown(row, names) for row in page["rows"]],
        **opened,
    }


def counts_by_node(cluster: Cluster, limit: int) -> dict[str, Any]:
    """What the first nodes say about themselves. The counts are None if a node does not answer, or runs 0.7.0."""
    rows = [
        {"node": node, **dict.fromkeys(COUNTS), **cluster.pulses.get(node, {}).get("registry", {})}
        for node in cluster.nodes[:limit]
    ]
    return {"nodes": rows, "more_nodes": len(cluster.nodes) - len(rows)}


async def _opened(peer: Peer, query: Query, names: Names, states: bool) -> dict[str, Any]:
    """The row that is `open`. If there is none, `is_free` tells a name without a holder from a missing answer."""
    id = names.encoded(query.open)
    if id is None:
        return {"open": None, "is_free": False}
    answer = await peer.ask("name", id, states and not names.hidden)
    if (row := answer.value) is None:
        return {"open": None, "is_free": answer.current}
    name = "NAME" if names.hidden else shlex.quote(row["name"])
    words = ["quorate release --fence", str(row["fence"]), *["--"] * row["name"].startswith("-"), name]
    return {
        "open": _shown(row, names) | {"command": " ".join(words) if row["fence"] else None},
        "is_free": False,
    }


def _shown(row: Mapping[str, Any], names: Names) -> dict[str, Any]:
    is_stuck = row["kind"] == "lock" and (row["waited_s"] or 0) >= LOCK_WAIT_S
    return {
        **row,
        "id": names.id_of(row["id"]),
        "name": names.shown(row["name"]),
        "alarms": ["waited_s"] if is_stuck else [],
    }
