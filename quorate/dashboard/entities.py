"""The entities of a cluster: for their view, for the sentence at the top, and as the objects of actions.

A state may hold private data. So it is asked for only if the page was told to show states, and only for the entity that is open.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any

from quorate.core import ConfigError, QuorateError, RemoteError

from .names import Names
from .peers import Peer
from .query import Query

FRESH_S = 2.0  # between two questions of a kind
REST_S = 60.0  # between two searches at most, if they are expensive
STATE_BYTES = 64 * 1024  # of a state that are shown
REMINDERS_LIMIT = 50

Row = dict[str, Any]


class Entities:
    """Asks one node, which asks the state store and the owners."""

    def __init__(self, peer: Peer, names: Names, *, states: bool) -> None:
        self._peer = peer
        self._names = names
        self._states = states and not names.hidden

    async def counts(self) -> Row:
        """The `classes` with their counts, which are None until they are known, and the `problem` in counting them."""
        answer = await self._peer.ask("entity_counts", fresh_s=FRESH_S)
        classes = answer.value and [
            one | {"missing": self._missing([{**one, **part} for part in one["missing"]])}
            for one in answer.value
        ]
        return {"classes": classes, "problem": self._problem(answer.error)}

    async def view(self, counts: Row, query: Query) -> Row:
        """The `data` of the view."""
        found = await self.search(counts, query) | {"classes": counts["classes"], "open": None}
        found["open_problem"] = None
        if target := self.target(query.open):
            answer = await self._peer.ask("entity", *target, STATE_BYTES * self._states, fresh_s=FRESH_S)
            found["open"] = answer.value and self._entity(answer.value)
            waiting = answer.request is not None and not answer.took_s
            found["open_problem"] = self._problem(answer.error) or ("Asking its owner…" if waiting else None)
        return found

    async def search(self, counts: Row, query: Query) -> Row:
        """A page of the keys that begin with the filter, of one class or of all. `rows` are None until they are known."""
        found: Row = {"rows": None, "next": None, "missing": [], "problem": counts["problem"]}
        if counts["classes"] is None:
            return found
        if query.filter and self._names.hidden:
            return found | {"rows": [], "problem": "Names are hidden, so keys cannot be searched."}
        first, after = self._pair(query.after) or ("", b"")
        kinds = [one["class"] for one in counts["classes"]]
        kinds = [kind for kind in kinds if query.kind in ("", kind) and kind >= first]
        args = kinds, query.filter, after * (kinds[:1] == [first]), query.limit
        answer = await self._peer.ask("entity_keys", *args, fresh_s=FRESH_S, rest_s=REST_S)
        found["problem"] = self._problem(answer.error)
        if (page := answer.value) is None:
            return found
        keys = [one for one in page["keys"] if one not in page["exact"]]
        return found | {
            "rows": [self._row(*one) for one in page["exact"] * (not query.after) + keys],
            "next": page["next"] and self._id(*page["next"]),
            "missing": self._missing(page["missing"]),
        }

    def find(self, id: str) -> tuple[object, str | None]:
        """The target of an action, and the key that confirms it. Raises `ConfigError`."""
        if (target := self.target(id)) is None:
            raise ConfigError("that entity is not known, so nothing was done")
        return list(target), self._names.shown(target[1])

    def target(self, id: str) -> tuple[str, str] | None:
        """The class and the key of the entity with this id, or None."""
        pair = self._pair(id)
        return pair and (pair[0], pair[1].decode(errors="replace"))

    def id_of(self, kind: str, key: str) -> str:
        """The inverse of `target`."""
        return self._id(kind, key.encode())

    def _row(self, kind: str, key: str) -> Row:
        return {"id": self.id_of(kind, key), "class": kind, "key": self._names.shown(key)}

    def _entity(self, one: Mapping[str, Any]) -> Row:
        """The state is text, because a browser would round its large integers."""
        names, state = self._names, one["state"]
        reminders = sorted(one["reminders"], key=lambda each: each["at"])[:REMINDERS_LIMIT]
        return {
            **one,
            **self._row(one["class"], one["key"]),
            "state_hidden": not self._states,
            "state": None if state is None else json.dumps(state, indent=2, ensure_ascii=False),
            "reminders": [each | {"name": names.shown(each["name"])} for each in reminders],
            "reminder_count": len(one["reminders"]),
        }

    def _missing(self, missing: Sequence[Mapping[str, Any]]) -> list[str]:
        def sentence(one: Mapping[str, Any]) -> str:
            count, why = len(one["partitions"]), self._names.text(one["why"])
            return (
                f"{count:,} partition{'s' * (count != 1)} of {one['class']} could not be asked: {why}"
                if count
                else str(why)
            )

        return list(dict.fromkeys(map(sentence, missing)))

    def _problem(self, error: QuorateError | None) -> str | None:
        if isinstance(error, RemoteError):
            return str(self._names.text(error.text))
        return None if error is None else str(error)

    def _id(self, kind: str, rest: bytes) -> str:
        return self._names.id_of(kind.encode() + b"\0" + rest)

    def _pair(self, id: str) -> tuple[str, bytes] | None:
        """The inverse of `_id`, or None."""
        kind, separator, rest = (self._names.encoded(id) or b"").partition(b"\0")
        return (kind.decode(errors="replace"), rest) if separator else None
