"""Warns if this node's login makes etcd slow.

In a transaction, a current etcd checks the user's permission for every key of a lease, for each put that names this lease. It does
that in the one loop that applies all writes, so a node with many names delays the renewals of all others. Only the role root is exempt.

All keys of a session have one lease, so that they end at one revision, and nodes of every release take a key's lease for its session.
Puts that keep a key's lease (`overwrite`) are not checked, but a new name has to name it.
"""

import logging
import re
from typing import Final

from aetcd import rpc

from quorate.consensus.errors import NoQuorum, StoreError

from .connection import Connection

log = logging.getLogger("quorate.consensus")

FIRST_PATCH: Final = {(3, 4): 44, (3, 5): 30, (3, 6): 11}  # with the check. Later series always have it


def checks_each_key(version: str) -> bool:
    """Whether this version of etcd has the check. An unknown one counts as new."""
    found = re.match(r"(\d+)\.(\d+)\.(\d+)", version)
    return found is None or int(found[3]) >= FIRST_PATCH.get((int(found[1]), int(found[2])), 0)


async def warn_of_lease_cost(connection: Connection, user: str, deadline: float) -> None:
    """`user` is empty if a certificate names the user. Raises `NoQuorum`."""
    try:
        await connection.inquire(
            lambda channel: rpc.AuthStub(channel).RoleList, rpc.AuthRoleListRequest(), deadline
        )
    except NoQuorum:
        raise
    except StoreError as error:
        # With authentication on, only the role root may list the roles.
        if "permission denied" in str(error) and checks_each_key(await _version(connection, deadline)):
            log.warning(
                "with this login, etcd checks all names, locks and singletons of a node whenever that node takes another one. With "
                "thousands of them, etcd becomes so slow that nodes lose their sessions. Only the role root is exempt, which may do "
                "everything in etcd: run `etcdctl user grant-role %s root`, if necessary on an etcd for this cluster alone",
                user or "USER",
            )


async def _version(connection: Connection, deadline: float) -> str:
    """That of one member; "" if it tells only the role root."""
    try:
        status = await connection.inquire(
            lambda channel: rpc.MaintenanceStub(channel).Status, rpc.StatusRequest(), deadline
        )
    except NoQuorum:
        raise
    except StoreError:
        return ""
    return str(status.version)
