"""Finds the jobs and the entities that the operator's page shows. No answer, and no turn of the loop, grows with their number."""

import asyncio
import heapq
from collections import Counter
from typing import TYPE_CHECKING, Any

from quorate.core import ProcessNode, QuorateError
from quorate.core.values.packing import pack
from quorate.registry import Jobs
from quorate.registry.records.keys import encode_name
from quorate.registry.survey import shown

if TYPE_CHECKING:
    from quorate.registry import JobStatus

EXAMPLES = 3  # names of failed jobs, and of late ones
WATCHED_S = 10.0  # after the last question, until which the counts of entities are taken to be kept current


async def search_jobs(
    jobs: Jobs, text: str, order: str, offset: int, limit: int, names: bool, open: bytes
) -> dict[str, Any]:
    """Count all jobs, and list some of those whose state, node or (with `names`) name contains `text`.

    `order` is "state" (trouble first), "next" or "name". `open` is the id of a job that is wanted in any case:
    its encoded name and its method, packed.
    """
    text, total, after, opened = text.lower(), 0, b"", None
    counts: Counter[str] = Counter()
    examples: dict[str, list[str]] = {"failed": [], "late": []}
    first: list[dict[str, Any]] = []
    while True:
        statuses, after = await jobs.page("", after)
        rows = [_job(status) for status in statuses]
        for row in rows:
            counts.update(["jobs", row["trouble"] or row["state"]])
            if row["trouble"]:
                examples[row["trouble"]] = [*examples[row["trouble"]], row["name"]][:EXAMPLES]
            opened = row if row["id"] == open else opened
        rows = [row for row in rows if _matches(row, text, names)]
        total += len(rows)
        first = heapq.nsmallest(offset + limit, first + rows, key=lambda row: _rank(row, order))
        if not after:
            break
        await asyncio.sleep(0)
    census = {key: counts[key] for key in ("jobs", "failed", "late", "paused")} | {"names": examples}
    return {"census": census, "total": total, "rows": first[offset:], "open": opened}


def _job(status: "JobStatus") -> dict[str, Any]:
    """Whoever has paused a job knows of it, so it is no `trouble`, whatever its last result."""
    name, failed = encode_name(status.singleton), status.failed and status.state != "paused"
    times = {field: getattr(status, field) for field in ("last_at", "running_since", "next_at")}
    facts = "schedule", "state", "node", "last_result", "last_error", "last_duration_s", "attempts", "problem"
    return {
        "id": pack([name, status.job]),
        "name": shown(name) + f" {status.job}" * (status.job is not None),
        "trouble": "late" if status.late else "failed" if failed else None,
        **{field: getattr(status, field) for field in facts},
        **{field: at and at.timestamp() for field, at in times.items()},
    }


def _matches(row: dict[str, Any], text: str, names: bool) -> bool:
    return (
        text in (row["state"], row["trouble"])
        or text in (row["node"] or "").lower()
        or (names and text in row["name"].lower())
    )


def _rank(row: dict[str, Any], order: str) -> tuple[float, str]:
    if order == "next":
        return row["next_at"] or float("inf"), row["name"]
    return order == "state" and not row["trouble"], row["name"]


class EntitySearch:
    """Uses the operations of `quorate entities`, so keys are text."""

    def __init__(self, node: ProcessNode) -> None:
        self._clock = node.lowlevel.runtime.clock
        self._admin = node.lowlevel.admin
        self._asked_at = self._counted_at = float("-inf")
        self._counts: Any = None

    async def counts(self) -> object:
        """The entities by class. The first viewer after a pause waits for a count; later ones are made in the background."""
        if self._clock.monotonic() - self._asked_at >= WATCHED_S:
            self._counts = await self._admin.run("entity_classes", True)
            self._asked_at = self._counted_at = self._clock.monotonic()
            return self._counts
        last: Any = await self._admin.run("entity_classes", False)
        self._asked_at = self._clock.monotonic()
        age_s = self._asked_at - self._counted_at
        if last is not None and (last[0]["age_s"] if last else WATCHED_S) <= age_s:
            return last
        return [one | {"age_s": age_s} for one in self._counts]

    async def keys(self, kinds: list[str], text: str, after: bytes, limit: int) -> dict[str, Any]:
        """List the keys that begin with `text`, of these classes in turn, from `after` in the first.

        `exact` has those that equal `text`, even if they are no `str`. `next` is the class and the place to go on at.
        """
        found: dict[str, Any] = {"exact": [], "keys": [], "next": None, "missing": []}
        for kind in kinds if text else ():
            try:
                if one := await self.one(kind, text, 0):
                    found["exact"].append([kind, one["key"]])
            except QuorateError as error:
                found["missing"].append({"class": kind, "partitions": [], "why": str(error)})
        for kind in kinds:
            page: Any = await self._admin.run("entity_keys", [kind, text, after, limit - len(found["keys"])])
            found["keys"] += [[kind, key] for key in page["keys"]]
            found["missing"] += [{"class": kind, **one} for one in page["missing"]]
            if page["after"]:  # which it is if the page is full
                return found | {"next": [kind, page["after"]]}
            after = b""
        return found

    async def delete(self, kind: str, key: str) -> object:
        """Returns whether there was such an entity. The next counts are new ones."""
        existed = await self._admin.run("delete_entity", [kind, key])
        self._asked_at = float("-inf")
        return existed

    async def one(self, kind: str, key: str, limit_bytes: int) -> Any:
        """Describe an entity. With `limit_bytes` 0, nothing of its state leaves the node."""
        found: Any = await self._admin.run("entity", [kind, key, limit_bytes])
        if limit_bytes or found is None:
            return found
        reminders = [one | {"error": None} for one in found["reminders"]]  # an error may quote the state
        return found | {"state": None, "omitted": 0, "reminders": reminders}
