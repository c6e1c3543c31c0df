"""Collects the stories of all objects in a simulation, and chooses those that a failure involves. It does not change the run."""

import re
from bisect import bisect_right
from collections.abc import Collection, Iterable, Mapping

from quorate.jepsen_like.history import History
from quorate.jepsen_like.record import StoryLine, StoryRecord
from quorate.jepsen_like.simulation import SimEvent, Simulation
from quorate.jepsen_like.simulation.clock import EPOCH_S
from quorate.operations.stories.story import (
    CAST,
    CRASH,
    ENDS,
    FAILURES,
    LEAVE,
    MESSAGE,
    NOT_RUN,
    REPEAT,
    START,
    STOP,
    Line,
    Story,
)
from quorate.registry.records.addresses import Address, describe
from quorate.registry.records.keys import decode_name

OBJECTS_LIMIT = 5000
LINES_LIMIT = 3000  # of each object; the latest are kept
SHOWN, SHOWN_LINES = 30, 15_000  # in a report
_DEATHS = {
    "killed": "its node is killed",
    "crashed": "its node loses its power",
    "failed": "its node has failed",
}
_PAUSES = {"paused": "its node is paused", "resumed": "its node goes on"}
_NAMED = "the failure names it"


class Stories:
    """Those of one run. An object has one story on all nodes, by the global simulated time."""

    def __init__(self) -> None:
        self._stories: dict[Address, Story] = {}
        self._sim: Simulation | None = None
        self._over = False

    def collect(self, sim: Simulation) -> None:
        self._sim = sim
        sim.on_event(self._happened)
        for name in filter(sim.ready, sim.names):
            self._listen(name)

    def stop(self) -> None:
        """What the end of the simulation does to the objects is no part of their stories."""
        self._over = True
        self._stories = {address: _frozen(story) for address, story in self._stories.items()}

    def _listen(self, name: str) -> None:
        assert self._sim is not None
        self._sim.node(name).singletons.lowlevel.stories.record(self._sim.clock, self._story_of)

    def _story_of(self, address: Address) -> Story | None:
        if self._over:
            return None
        if address not in self._stories and len(self._stories) < OBJECTS_LIMIT:
            self._stories[address] = Story(LINES_LIMIT)
        return self._stories.get(address)

    def _happened(self, event: SimEvent) -> None:
        """An object cannot tell of the death of its node."""
        assert self._sim is not None
        if event.kind == "ready":
            self._listen(event.node)
        elif (text := (_DEATHS | _PAUSES).get(event.kind)) and not self._over:
            node, kind = self._sim.full(event.node), CRASH if event.kind in _DEATHS else LEAVE
            for story in self._stories.values():
                if _may_run_on(story, node):
                    story.add(Line(EPOCH_S + event.at_s, node, 0, kind, text))

    def involved(self, problems: Iterable[str], history: History) -> tuple[StoryRecord, ...]:
        """The stories to show, in the order of their reasons, and then the latest first."""
        text = "\n".join(problems)
        stories = {address: one for address, one in self._stories.items() if one.count}
        named = {address for address in stories if _is_named(address, text)}
        partners = {line.other for address in named for line in stories[address].lines}
        lost = _lost_casts(stories)
        last_key = history[len(history) - 1].key if len(history) else None

        def why(address: Address) -> tuple[int, str]:
            lines = stories[address].lines
            failures = {line.text for line in lines if line.kind in FAILURES}
            reasons = {
                _NAMED: address in named,
                "a message has never ended": bool(_unended(lines)),
                "a cast was never handled": any(line in lost for line in lines),
                "it has had a failure": bool(failures.difference(_DEATHS.values())),
                "its node has died": bool(failures),
                "it deals with an object that the failure names": describe(address) in partners,
                "the last operation has its key": last_key is not None and _is_named(address, last_key),
                "": True,
            }
            return next((rank, reason) for rank, (reason, holds) in enumerate(reasons.items()) if holds)

        ranked = sorted((why(address), -story.lines[-1].at, address) for address, story in stories.items())
        found, room = list[StoryRecord](), SHOWN_LINES
        for (_, reason), _, address in ranked[:SHOWN]:
            if (room := room - len(stories[address].lines)) >= 0:
                found.append(self._record(address, reason, lost))
        return tuple(found)

    def _record(self, address: Address, reason: str, lost: Collection[Line]) -> StoryRecord:
        assert self._sim is not None
        story, lines = self._stories[address], list[StoryLine]()
        unended = _unended(story.lines)
        not_run = {line.message: line.kind for line in story.lines if line.kind in NOT_RUN}
        for line in story.lines:
            kind, remark, failed = line.kind, "", line.kind in FAILURES
            if line in lost:
                remark, failed = "never handled", True
            elif kind == MESSAGE and line.message in unended:
                remark, failed = "never ended", True
            elif kind == MESSAGE and line.message in not_run:
                kind = not_run[line.message]
                remark = "a repeat" * (kind == REPEAT)
            place = round((line.at - EPOCH_S) * 1e6) * 1000, self._sim.short(line.node), line.message
            timing = ", ".join(filter(None, [line.timing, remark]))
            lines.append(StoryLine(*place, kind, line.words, timing, failed, line.is_inner))
        relevant = reason == _NAMED or any(line.failed for line in lines)
        return StoryRecord(describe(address), reason, relevant, story.count - len(lines), tuple(lines))


def _unended(lines: Collection[Line]) -> set[int]:
    """The numbers of the messages that have begun, but not ended."""
    begun = {line.message for line in lines if line.kind == MESSAGE}
    return begun - {line.message for line in lines if line.kind in ENDS}


def _lost_casts(stories: Mapping[Address, Story]) -> set[Line]:
    """The casts between objects that their receivers have not begun. No error tells of that.

    A cast has no identity. So each one that has begun counts for the latest one sent that reads the same, or else has that method.
    """
    whole = {describe(address): one for address, one in stories.items() if one.count == len(one.lines)}
    unmatched: dict[tuple[str, str], list[Line]] = {}
    casts = (line for one in stories.values() for line in one.lines if line.kind == CAST)
    for line in sorted(casts, key=lambda line: line.at):
        if line.other in whole:
            unmatched.setdefault((line.other, _cast_in(line.text)), []).append(line)
    for title, story in whole.items():
        for begun in (line for line in story.lines if line.kind == MESSAGE and line.text.startswith("cast ")):
            sent = unmatched.get((title, _cast_in(begun.text)), [])
            if earlier := sent[: bisect_right(sent, begun.at, key=lambda line: line.at)]:
                same = (
                    one
                    for one in reversed(earlier)
                    if _cast_in(one.with_values) == _cast_in(begun.with_values)
                )
                sent.remove(next(same, earlier[-1]))
    return {line for lines in unmatched.values() for line in lines}


def _cast_in(text: str) -> str:
    """The method and the arguments, in the words of the sender or the receiver."""
    return text.partition(" ")[2].removesuffix(" to")


def _frozen(story: Story) -> Story:
    """A copy, to which no narrator adds."""
    copy = Story(LINES_LIMIT)
    copy.lines += story.lines
    copy.count = story.count
    return copy


def _may_run_on(story: Story, node: str) -> bool:
    """Whether it has started on that node, and its last line there does not end its life."""
    for line in reversed(story.lines):
        if line.node == node:
            return line.kind not in (STOP, CRASH)
        if line.kind == START:
            return False
    return False


def _is_named(address: Address, text: str) -> bool:
    """A short name counts only in quotes, after its class, or alone, because it could be any word or number."""
    name = str(decode_name(address[1] or address[0]))
    forms = [name] if len(name) > 2 else [f"'{name}'", f'"{name}"', *[describe(address)] * bool(address[1])]
    return name == text or any(
        form in text and re.search(rf"(?<!\w){re.escape(form)}(?!\w)", text) for form in forms
    )
