"""What a `Store` can do beyond its port. An engine says so in an attribute `capabilities`. A user's store gets the defaults."""

from collections.abc import Callable
from dataclasses import dataclass

from .store import Store


def _no_era() -> int:
    return 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Capabilities:
    """They do not change while a store runs, but the results of the functions do.

    * `lasting`: the records outlast a restart of all nodes.
    * `cluster_id`: returns an id that a restore changes, or b"" before the node has joined. None: the store has no id.
    * `era`: returns a number that changes whenever the store may have lost its latest records, or 0 while there is none.
    * `link_patience_s`: nodes that share the store may be unable to link. After this long, data for such a node goes through the store,
      and a caller complains about it.
    * `database`: the `LogDatabase` that keeps the store, if there is one.
    """

    lasting: bool = True
    cluster_id: Callable[[], bytes] | None = None
    era: Callable[[], int] = _no_era
    link_patience_s: float | None = None
    database: object = None


_DEFAULTS = Capabilities()


def capabilities_of(store: Store) -> Capabilities:
    found = getattr(store, "capabilities", None)
    return found if isinstance(found, Capabilities) else _DEFAULTS
