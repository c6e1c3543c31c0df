"""What the parts of a node need for its session's grace (`consensus/sessions.py`), and the words for a session that is lost.

A user's own `Store` has only the port, and so no grace. These functions accept such a store too.
"""

import asyncio
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, Protocol, TypeVar, cast, runtime_checkable

from quorate.consensus import Session, Store, StoreError, Timing, Watch
from quorate.consensus.node_session import NodeSession
from quorate.consensus.watches import Subscribers
from quorate.core import Kernel
from quorate.core.scheduling.call_context import CURRENT_PID
from quorate.core.scheduling.pause import Pause

STALL_S = 0.25  # a shorter stall of the event loop is never blamed for the end of a lease

Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])


@runtime_checkable
class _Waiting(Protocol):
    @property
    def timing(self) -> Timing: ...

    def end_grace(self) -> None: ...

    def session_ended(self, session: int) -> None: ...


@runtime_checkable
class _Database(Protocol):
    def why_no_grace(self, lost: int) -> str: ...


def subscribe_pauses(session: Session, callback: Callable[[int, bool], None]) -> Watch:
    """See `NodeSession`."""
    if isinstance(session, NodeSession):
        return session.subscribe_pauses(callback)
    return Subscribers().add(callback)


def resumptions(session: Session) -> int:
    """See `NodeSession`."""
    return session.resumptions if isinstance(session, NodeSession) else 0


def timing_with_grace(store: Store) -> Timing | None:
    """None unless its session may pause, now or when all nodes allow that."""
    return store.timing if isinstance(store, _Waiting) and store.timing.grace_s else None


def outlasting(*errors: type[StoreError]) -> Callable[[Method], Method]:
    """For a caller with a gate, repeat a method that raises one of `errors`, if the session has resumed since it began.

    That caller sees the error only after the outage, and would crash although the store is back. The class needs `_node` and `_session`.
    """

    def decorate(method: Method) -> Method:
        @wraps(method)
        async def repeated(self: Any, /, *args: Any, **kwargs: Any) -> Any:
            session = self._session
            while True:
                before = getattr(session, "resumptions", 0)
                try:
                    return await method(self, *args, **kwargs)
                except errors:
                    if not has_waited(self._node.lowlevel.kernel, session, before):
                        raise

        return cast("Method", repeated)

    return decorate


def has_waited(kernel: Kernel, session: Session, before: int) -> bool:
    """Whether the running code has a gate, and has waited there since the session had this count of `resumptions`."""
    cell = None if (pid := CURRENT_PID.get()) is None else kernel.find(pid)
    return cell is not None and cell.gate is not None and resumptions(session) != before


def in_jeopardy(session: Session) -> bool:
    return not session.valid() and bool(session.id)


def until_gap(session: Session, gate: Callable[[], bool | Pause]) -> Callable[[], bool | Pause]:
    """Return a gate that closes for good when the present stretch of the lease ends. In jeopardy, that is the next stretch."""
    if not isinstance(session, NodeSession):
        return gate
    is_late = in_jeopardy(session)
    stretch = session.resumptions + is_late

    def check() -> bool | Pause:
        answer, now = gate(), session.resumptions
        return answer if now < stretch else answer is True and now == stretch

    return check


async def jeopardy_over(session: Session) -> None:
    """If the session is in jeopardy, wait until it resumes or is lost."""
    while isinstance(session, NodeSession) and isinstance(pause := session.is_alive(session.id), Pause):
        over = asyncio.Event()
        pause.then(over.set)
        await over.wait()


def end_grace(store: Store) -> None:
    """The node stops, so it does not wait for the store from now on."""
    if isinstance(store, _Waiting):
        store.end_grace()


def stop_waiting(store: Store) -> None:
    """Give up the session if it is in jeopardy, because another node has shown that it has ended."""
    if isinstance(store, _Waiting) and in_jeopardy(store.session):
        store.session_ended(store.session.id)


def shortest_stall_s(store: Store, error_s: float) -> float:
    """For how long the event loop has to stand to end a lease that the store would renew, if that is measured up to `error_s` short."""
    timing = store.timing if isinstance(store, _Waiting) else Timing()
    return max(STALL_S, timing.session_ttl_s * (1 - timing.drift) - timing.keepalive_s - error_s)


def why_lost(store: Store, lost: int, stall: str = "") -> str:
    """Why this node has lost that session, and what would have kept it. Call it when the loss is reported.

    `stall` says how the event loop has held the renewal up, if the caller knows that it has. The text has no final full stop.
    """
    session, cause = store.session, stall or "the store has not renewed it in time"
    if not isinstance(session, NodeSession):
        return cause
    if isinstance(store, _Database) and (why := store.why_no_grace(lost)):
        return f"{stall}. Also, {why}" if stall else why
    if session.grace_s and session.lasts_s(lost) < 0:  # it is 0 if the store has reported the end
        return f"{cause}, and the grace of {session.grace_s:g} s is over"
    if session.grace_s:
        return stall or "the store went on without this node, which was cut off from it, paused or busy"
    if isinstance(store, _Waiting) and store.timing.grace_s:
        return f"{cause}, and a node that stops does not wait for the store"
    return f"{cause}. With grace_s, a node waits for the store instead, and outlasts an outage of it"
