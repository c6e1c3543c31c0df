"""Which state store `quorate accept-states` takes over on a node.

A copy of a cluster has the layout of its original. So the layout alone never makes a node take a database from another tenant: the
node's `states` has to name it.
"""

from quorate.consensus import StoreError
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.core import Clock, timeout
from quorate.registry.errors import StateUnavailable

from .homes import Home, Homes
from .layout import TABLES
from .move_request import cause_of
from .tenancy import ASK_S


async def home_to_accept(homes: Homes, clock: Clock) -> Home:
    """The present one; or the tables, if `states` names them, and the target of a move is not to be had.

    Raises `StateUnavailable` and `StoreError`.
    """
    own, outside = homes.own, [one for one in homes.in_use() if one.tenancy and not one.tenancy.is_beside_log]
    for home in () if own in outside else outside:  # `states` can name only one end of a move
        if why := await _obstacle(home, clock):
            if own is not None and own.address == TABLES and not homes.layout().moves:
                return own
            raise StateUnavailable(
                f"nothing was accepted, because this node knows {home.place} only from a move ({why}). Restart it with the "
                "`states` to accept: a URL, or `tables` for those of a SQL store"
            )
    return homes.present()


async def _obstacle(home: Home, clock: Clock) -> str:
    assert home.tenancy is not None
    try:
        async with timeout(clock, ASK_S):
            return "it belongs to another cluster or copy" if await home.tenancy.is_foreign() else ""
    except Exception as error:  # whatever the client of a database raises
        if isinstance(error, StoreError) and not isinstance(error, DatabaseProblem):
            raise
        return cause_of(error)
