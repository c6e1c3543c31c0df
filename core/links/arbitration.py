"""Decides which of several connections with one peer survives. Pure: it uses only what this node knows.

Two nodes may dial each other at the same time, repeatedly, while messages cross. By these rules both keep the same
connection, and neither reports a link that it then takes back:

* Each node keeps at most one *attempt* per peer name: its own dial from the moment it identifies itself, an accepted
  connection that waits for its second lane, or the link itself.
* If two dials cross, the one from the node with the smaller name survives. That node alone decides: it either
  accepted the other's dial before it began its own, or refuses it.
* A dial carries a number, and the token of the last link that its sender has lost. So the node that is dialled knows
  whether the dial is newer than the link it holds. If it is, that link is dead at the other end.
* Another process with the name of a linked peer has to wait until that peer is shown to be dead. If it is alive, the name
  is in use. A later start (a higher creation) shows nothing, because it may be on another machine. It only replaces an
  attempt that is not a link yet.
"""

from dataclasses import dataclass
from enum import Enum

from quorate.core.authentication.handshake import Refusal
from quorate.core.authentication.ident import Ident
from quorate.core.goals import reachable


@dataclass(frozen=True, slots=True)
class Attempt:
    """The current link with a peer, or the current attempt to make one."""

    name: str
    creation: int
    run: bytes
    token: bytes
    number: int
    dialled_here: bool
    up: bool = False


class Inbound(Enum):
    """What to do with a peer that dialled and is not refused."""

    ACCEPT = "accept: there is no other attempt"
    REPLACE = "accept, and drop the current attempt or link"
    PROBE = "find out whether the current link is alive, then decide again"


def judge_inbound(me: str, ident: Ident, current: Attempt | None) -> Inbound | Refusal:
    """Decide on the first lane of a peer that dialled this node, `me`."""
    if ident.name == me:
        return Refusal.NAME_IN_USE
    if current is None:
        return Inbound.ACCEPT
    if ident.run == current.run:
        return Inbound.REPLACE if _supersedes(me, ident, current) else Refusal.DUPLICATE
    if current.up:
        return Inbound.PROBE
    return Inbound.REPLACE if ident.creation > current.creation else Refusal.DUPLICATE


def _supersedes(me: str, ident: Ident, current: Attempt) -> bool:
    """Whether the dial is newer than `current`. Both belong to the same run of the peer."""
    if not current.dialled_here:
        return ident.attempt > current.number
    if current.up:
        return ident.lost == current.token
    reachable("links: two nodes dial each other at the same time")
    return ident.name < me


class Outbound(Enum):
    """What to do with a peer that this node dialled and that has identified itself."""

    COMMIT = "continue: there is no other attempt"
    REPLACE = "continue, and drop the current attempt: it belongs to an earlier start of the peer"
    ABANDON = "close: there is already a link with this peer, or another attempt at one"
    SELF = "close, and do not dial again: this is the node itself"
    NAME_IN_USE = "close: two nodes claim the same name"


def judge_outbound(me: str, my_run: bytes, ident: Ident, current: Attempt | None) -> Outbound:
    """Decide whether a dial of this node, `me`, continues once the peer has identified itself."""
    if ident.run == my_run:
        return Outbound.SELF
    if ident.name == me:
        return Outbound.NAME_IN_USE
    if current is None:
        return Outbound.COMMIT
    if ident.run == current.run:
        return Outbound.ABANDON
    if ident.creation > current.creation:
        return Outbound.ABANDON if current.up else Outbound.REPLACE  # a dead link ends by itself
    return Outbound.NAME_IN_USE if current.up else Outbound.ABANDON
