"""The stories of the objects whose cards are open. All viewers of an object share its lines."""

from collections import deque
from dataclasses import dataclass, field
from typing import Any

from quorate.core import Clock
from quorate.operations.objects import Target
from quorate.operations.stories.follower import Follower
from quorate.operations.stories.stories import WATCH_S
from quorate.operations.stories.story import FAILURES, GAP, OF_LIFE, Line

from .names import Names
from .peers import Peer

SHOWN = 100  # lines


@dataclass(slots=True)
class _Open:
    follower: Follower = field(default_factory=Follower)
    lines: deque[Line] = field(default_factory=lambda: deque(maxlen=SHOWN))
    missing: list[str] = field(default_factory=list)
    read_at: float = 0.0


class Stories:
    """Values are asked for only with `states`."""

    def __init__(self, clock: Clock, names: Names, *, states: bool) -> None:
        self._clock = clock
        self._names = names
        self._values = states and not names.hidden
        self._open: dict[Target, _Open] = {}

    async def read(self, peer: Peer, target: Target) -> dict[str, Any]:
        """The latest lines since the card was opened."""
        now = self._clock.monotonic()
        self._open = {key: one for key, one in self._open.items() if now < one.read_at + WATCH_S}
        story = self._open.setdefault(target, _Open())
        story.read_at = now
        answer = await peer.ask("story", *target, dict(story.follower.cursors), self._values)
        if answer.value is not None:
            story.lines += story.follower.take(answer.value["answers"])
            story.missing = answer.value["missing"]
        return {
            "lines": list(map(self._row, story.lines)),
            "values_hidden": not self._values,
            "missing": [self._names.text(str(why)) for why in (*story.missing, answer.error) if why],
        }

    def _row(self, line: Line) -> dict[str, Any]:
        level = (
            "critical" if line.kind in FAILURES else "warning" if line.kind in (*OF_LIFE, GAP) else "plain"
        )
        return {
            "at": line.at,
            "node": line.node,
            "message": line.message,
            "kind": line.kind,
            "level": level,
            "inner": line.is_inner,
            "text": line._replace(other=self._names.shown(line.other or None) or "").words,
            "timing": line.timing,
        }
