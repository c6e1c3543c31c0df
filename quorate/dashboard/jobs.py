"""The jobs of a cluster: for their view, for the sentence at the top, and as the objects of actions."""

from collections.abc import Mapping
from typing import Any

from quorate.core import ConfigError

from .names import Names
from .peers import Peer
from .query import Query

FRESH_S = 0.9  # between two looks at all jobs
REST_S = 10.0  # the same at most, if there are many

ACTIONS = ("run-job", "pause-job", "resume-job", "reset-job")


async def read_jobs(peer: Peer, query: Query, names: Names) -> dict[str, Any]:
    """The `data` of the view. For any other view it has no rows. `census` is None until the node has answered."""
    args: tuple[object, ...] = "", "name", 0, 0, False, b""
    if query.view == "jobs":
        opened = names.encoded(query.open) or b""
        args = query.filter, query.order, query.offset, query.limit, not names.hidden, opened
    answer = await peer.ask("jobs", *args, fresh_s=FRESH_S, rest_s=REST_S)
    page = answer.value or {"census": None, "total": 0, "rows": [], "open": None}
    census = page["census"]
    if census is not None:
        shown = {trouble: [names.shown(name) for name in some] for trouble, some in census["names"].items()}
        census = census | {"names": shown}
    return {
        "census": census,
        "problem": answer.error and str(answer.error),
        "total": page["total"],
        "offset": query.offset,
        "rows": [_shown(row, names) for row in page["rows"]],
        "open": page["open"] and _shown(page["open"], names),
    }


async def find_job(peer: Peer, id: str, names: Names) -> tuple[object, str | None]:
    """The target of an action, and the name that confirms it. Raises `ConfigError`."""
    page = await peer.request("jobs", "", "name", 0, 0, False, names.encoded(id) or b"")
    if page["open"] is None:
        raise ConfigError("that job does not exist any more, so nothing was done")
    return page["open"]["id"], names.shown(page["open"]["name"])


def _shown(row: Mapping[str, Any], names: Names) -> dict[str, Any]:
    return {
        **row,
        "id": names.id_of(row["id"]),
        "name": names.shown(row["name"]),
        "last_error": names.text(row["last_error"]),
        "problem": names.text(row["problem"]),
    }
