"""The pools of a cluster: for their view, and for the sentence at the top."""

from collections.abc import Mapping
from typing import Any

from .names import Names
from .peers import Peer
from .query import Query

FRESH_S = 0.9  # between two questions to all managers

_URGENCY = {"failing": 0, "unknown": 1}


async def read_pools(peer: Peer | None, query: Query, names: Names) -> dict[str, Any]:
    """The `data` of the view, trouble first. `peer` is None if there are no pools. `census` is None until it has answered."""
    found: list[Mapping[str, Any]] | None = []
    problem = None
    if peer is not None:
        opened = names.encoded(query.open) if query.view == "pools" else None
        answer = await peer.ask("pools", opened or b"", fresh_s=FRESH_S)
        found, problem = answer.value, answer.error and str(answer.error)
    pools = sorted(found or (), key=lambda one: (_URGENCY.get(one["state"], len(_URGENCY)), one["name"]))
    rows = [_shown(one, names) for one in pools]
    census = {
        "pools": len(rows),
        "runners": sum(row["count"] for row in rows),
        "waiting": sum(row["waiting"] for row in rows),
        **{state: [row["name"] for row in rows if row["state"] == state] for state in _URGENCY},
    }
    return {
        "census": None if found is None else census,
        "problem": problem,
        "total": len(rows),
        "offset": query.offset,
        "rows": rows[query.offset : query.offset + query.limit],
        "open": next((row for row in rows if row["id"] == query.open), None),
    }


def _shown(pool: Mapping[str, Any], names: Names) -> dict[str, Any]:
    """The id and the node of a runner may contain the name of its pool."""
    return {
        **pool,
        "id": names.id_of(pool["name"].encode()),
        "name": names.shown(pool["name"]),
        "last_error": names.text(pool["last_error"]),
        "runners": [
            {**one, "id": names.shown(one["id"]), "node": names.shown(one["node"] or None)}
            for one in pool["runners"]
        ],
    }
