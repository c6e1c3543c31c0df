"""What an operator wants to see."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Self

from quorate.consensus import KEY_LIMIT_BYTES
from quorate.core import ConfigError

VIEWS = {
    "now": "Now",
    "singletons": "Singletons",
    "jobs": "Jobs",
    "entities": "Entities",
    "nodes": "Nodes",
    "processes": "Processes",
    "ring": "Ring",
    "store": "Store",
    "drain": "Before you drain",
    "pools": "Pools",
    "names": "Names",
}
KEYS = dict(zip(VIEWS, "1234567890r", strict=True))  # r for the registry
ORDERS = {
    "singletons": ("changed", "name", "state"),
    "jobs": ("state", "next", "name"),
    "processes": ("mailbox", "time", "memory"),
}
# Characters of a parameter. An id has two digits for each character of a key's text, which has up to four for each byte of the key.
TEXT_LIMIT = 9 * KEY_LIMIT_BYTES
DAY_S = 24 * 3600


@dataclass(frozen=True, slots=True)
class Query:
    """One view, and its settings.

    `filter`, `order`, `offset` and `limit` choose the rows. `open` is the id of a row whose details are wanted. `node` is the node
    whose processes are listed, or that would leave. Times in sentences are `utc_offset_s` ahead of UTC.
    Of entities, `kind` is the only class to list, and `after` is the `next` of the page before.
    """

    view: str = "now"
    filter: str = ""
    order: str = ""
    offset: int = 0
    limit: int = 25
    open: str = ""
    node: str = ""
    utc_offset_s: int = 0
    kind: str = ""
    after: str = ""

    @classmethod
    def parse(cls, given: Mapping[str, str]) -> Self:
        """Read the parameters of a URL. Raises `ConfigError`."""
        texts = {
            name: given[name]
            for name in ("view", "filter", "order", "open", "node", "kind", "after")
            if name in given
        }
        for name, text in texts.items():
            if len(text) > TEXT_LIMIT:  # a shortened id would stand for another name
                raise ConfigError(f"{name} has {len(text):,} characters, over the limit of {TEXT_LIMIT:,}")
        try:
            numbers = {
                name: int(given[name]) for name in ("offset", "limit", "utc_offset_s") if name in given
            }
        except ValueError:
            raise ConfigError("offset, limit and utc_offset_s must be whole numbers") from None
        return cls(**texts, **numbers).checked()  # type: ignore[arg-type]  # each has the type of its field

    def checked(self) -> Self:
        """Return the query with the default order filled in. Raises `ConfigError`."""
        if self.view not in VIEWS:
            raise ConfigError(f"there is no view {self.view!r:.100}; use {', '.join(VIEWS)}")
        orders = ORDERS.get(self.view, ("",))
        if self.order and self.order not in orders:
            use = f"; use {', '.join(orders)}" if self.view in ORDERS else ""
            raise ConfigError(f"the view {self.view} cannot be ordered by {self.order!r:.100}{use}")
        if not (0 <= self.offset < 2**31 and 1 <= self.limit <= 200 and abs(self.utc_offset_s) < DAY_S):
            raise ConfigError(
                "offset must be 0 or more, limit from 1 to 200, and utc_offset_s less than a day"
            )
        return replace(self, order=self.order or orders[0])
