"""The messages of outboxes that fail or were refused: for the view of the entities, and as the objects of actions."""

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from quorate.core import ConfigError

from .entities import FRESH_S, Row
from .names import Names
from .peers import Peer

MESSAGE_ACTIONS = {"retry-message": "tried again", "drop-message": "dropped"}
SHOWN = 25


async def read_messages(peer: Peer, entity: tuple[str, str] | None, names: Names, *, states: bool) -> Row:
    """The messages of one entity, or of all objects. Their arguments and the texts of their errors count as states."""
    answer = await peer.ask("outbox", *(entity or (None, None)), states and not names.hidden, fresh_s=FRESH_S)
    found = answer.value or {"messages": [], "more": False, "missing": []}
    return {
        "rows": [_row(one, names) for one in found["messages"][:SHOWN]],
        "more": found["more"] or len(found["messages"]) > SHOWN,
        "missing": [names.text(str(why)) for why in (*found["missing"], answer.error) if why],
    }


def find_message(id: str, names: Names) -> tuple[object, str]:
    """The target of an action, and the method's name, which confirms it. Raises `ConfigError`."""
    with suppress(ValueError, RecursionError):
        match json.loads(names.encoded(id) or b""):
            case [str() | None as kind, str(sender), str(message), str(method)]:
                return [kind, sender, message], method
    raise ConfigError("that message is not known, so nothing was done")


def _row(one: Mapping[str, Any], names: Names) -> Row:
    """The arguments are text, because a browser would round their large integers."""
    target = json.dumps([one[field] for field in ("class", "sender", "message", "method")])
    arguments = {
        field: json.dumps(one[field], ensure_ascii=False) if one[field] else None
        for field in ("args", "kwargs")
    }
    shown = {field: names.shown(one[field]) for field in ("sender", "to")}
    return {**one, **arguments, **shown, "id": names.id_of(target.encode())}
