"""A node's grace and its last wait for the store, as plain values for operators. Nothing here needs the store to be up."""

from dataclasses import asdict, dataclass, replace
from typing import Any, Protocol, runtime_checkable

from quorate.consensus import SessionInfo, Store
from quorate.consensus.node_session import NodeSession
from quorate.core import Clock

WAITING, RESUMED, LOST = "waiting", "resumed", "lost"


@runtime_checkable
class _KnowsSessions(Protocol):
    def peek_sessions(self) -> list[SessionInfo]: ...


@dataclass(frozen=True, slots=True)
class Wait:
    """`since` is the end of the lease, by the wall clock. `state` is "waiting", "resumed" or "lost"."""

    since: float
    waited_s: float
    state: str


class Waits:
    """Observes the session of a store for as long as that runs."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._session = store.session
        self._clock = clock
        self._last: Wait | None = None
        self._began_at = 0.0
        if isinstance(self._session, NodeSession):
            self._session.subscribe_pauses(self._pause_changed)
            self._session.subscribe(lambda session, opened: self._end(LOST))

    def last(self) -> dict[str, Any] | None:
        """The fields of the present or the last `Wait`; None if there was none."""
        wait = self._as_of_now()
        return None if wait is None else asdict(wait)

    def _as_of_now(self) -> Wait | None:
        if self._last is None or self._last.state != WAITING:
            return self._last
        return replace(self._last, waited_s=self._clock.monotonic() - self._began_at)

    def _pause_changed(self, session: int, paused: bool) -> None:
        if not paused:
            self._end(RESUMED)
            return
        assert isinstance(self._session, NodeSession)
        waited_s = self._session.waited_s() or 0.0  # a blocked loop notices it late
        self._began_at = self._clock.monotonic() - waited_s
        self._last = Wait(self._clock.wall() - waited_s, waited_s, WAITING)

    def _end(self, state: str) -> None:
        wait = self._as_of_now()
        if wait is not None and wait.state == WAITING:
            self._last = replace(wait, state=state)


def grace_in_effect_s(store: Store) -> float:
    """The grace that applies to this node now. A user's own `Store` has none."""
    return store.session.grace_s if isinstance(store.session, NodeSession) else 0.0


def terms_by_node(store: Store) -> dict[str, dict[str, Any]]:
    """The options `grace_s` and `lossless_store` of each node with a session, by this node's copy of the store."""
    sessions = store.peek_sessions() if isinstance(store, _KnowsSessions) else []
    return {
        one.holder: {"grace_s": one.grace_s, "lossless_store": one.terms is not None and one.terms.lossless}
        for one in sessions
    }
