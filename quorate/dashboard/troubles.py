"""What keeps failing: for the view Now, and for the sentence at the top. See `monitoring/troubles.py`."""

from collections.abc import Mapping
from typing import Any

from quorate.registry.records.literals import key_in

from .entities import Entities, Row
from .jobs import FRESH_S, REST_S
from .names import Names
from .peers import Peer


async def read_troubles(peer: Peer, entities: Entities, names: Names, *, states: bool) -> list[Row]:
    """The text of an error that may quote a state is shown only with `states`."""
    answer = await peer.ask("troubles", states and not names.hidden, fresh_s=FRESH_S, rest_s=REST_S)
    return [_row(one, entities, names) for one in answer.value or ()]


def _row(one: Mapping[str, Any], entities: Entities, names: Names) -> Row:
    def named(text: str) -> Row:
        if one["entities"]:
            return {"name": names.shown(text), "view": "entities", "id": entities.id_of(one["class"], text)}
        return {"name": names.shown(text), "view": "singletons", "id": names.id_of(key_in(text))}

    row = {**one, "names": list(map(named, one["names"]))}
    if names.hidden:  # a stored sentence may have a name, and so may the job of a scheduler
        row |= {
            "error": None,
            "where": "",
            "brief": one["brief"] if one["private"] else names.text(one["brief"]),
        }
        row |= {} if one["class"] else {"method": "", "title": "the job of a scheduler has failed or is late"}
    return row
