"""The table "How a method ends" of `docs/rules-objects.md`, as a program. It knows nothing of the library."""

from typing import NamedTuple

from .cases import (
    CALL,
    CAST,
    CHANGES,
    DECLINES,
    DELIVERIES,
    KEYED,
    LAST_WITH_REPLY,
    MIDWAY,
    OUTBOXES,
    REMINDER,
    RETIRES,
    RETRIES,
    RETURNS,
    TIMER,
)

BEGUN, DONE, REFUSED, STUCK = "begun", "done", "refused", "stuck"
# Who hears of an expected error that neither a caller nor a sender gets.
UNANSWERED = {CAST: ("debug log",), REMINDER: ("log", "list"), **dict.fromkeys(OUTBOXES, ("log",))}
MISTAKE = "a mistake"  # an end: the library raises `RuntimeError` in the method


class Outcome(NamedTuple):
    """The stored changes, the number of runs, and who has heard what. `record` is what the store knows of the message."""

    changes: tuple[str, ...] = ("old",)
    runs: int = 0
    heard: tuple[str, ...] = ()
    record: str | None = None

    def told(self, *news):
        return self._replace(heard=tuple(sorted({*self.heard, *news})))


def refusal(case):
    """The words of the error for a combination that can never work, or None."""
    if case.streams and case.way != CALL:
        return "only `call` can have a key" if case.way == KEYED else "generator"
    if case.way == KEYED and case.end == RETIRES and not case.has_last_block:
        return "a call with a key cannot retire"
    return None


class Story:
    """What must follow from `now` on, if no node dies. `moments` are just before and just after each commit of the method."""

    def __init__(self, case, now):
        self.case, self.now, self.moments, self.pauses = case, now, [], [now]
        while self._runs_again():
            assert self.now.runs < 10, f"{case} never ends"
            over = self._run()
            self.pauses.append(self.now)
            if over:
                break
        self.pauses.append(self.now)

    def _runs_again(self):
        """The record decides. A message that does not run gets the recorded answer."""
        way, record = self.case.way, self.now.record
        if record is None or (record == BEGUN and self.case.idempotent):
            return True
        if way == KEYED:
            self._tell(
                {DONE: "caller: result", REFUSED: "caller: Declined", BEGUN: "caller: PartlyDone"}[record]
            )
        elif way in OUTBOXES and record == REFUSED:
            self._tell("hook")
        elif way in OUTBOXES and record != DONE:
            self._tell("outbox: PartlyDone", "list")
        return False

    def _run(self):
        """Run the method once. Returns True if its way in keeps no record, and so never repeats it."""
        case, way, run = self.case, self.case.way, self.now.runs + 1
        self.now, end, changes = self.now._replace(runs=run), case.end_of(run), (f"a{run}",)
        if case.has_last_block:  # a key's record is the reply, which the block may not know
            self._commit(changes, BEGUN if way == KEYED and case.commit != LAST_WITH_REPLY else DONE)
            end, changes = MISTAKE if end in (CHANGES, RETIRES) else end, ()
        elif case.commit == MIDWAY:
            self._commit(changes, BEGUN)
            changes = (f"b{run}",)
        self._end(end, changes)
        return way in (CALL, CAST, TIMER)

    def _end(self, end, changes):
        case, way, is_done = self.case, self.case.way, self.now.record == DONE
        if end == RETURNS:
            if case.needs_blocks:
                self._commit(changes, self.now.record or BEGUN)
            self._commit(() if case.needs_blocks else changes, DONE)
            self._tell_caller("result")
        elif end == RETIRES:
            self._store(self.now._replace(changes=(), record=self._recorded(DONE)))
            self._tell_caller("result")
        elif end == DECLINES and way != TIMER:  # a callback has no declared errors
            has_committed = way in OUTBOXES and self.now.record == BEGUN
            self._commit((), DONE if is_done else STUCK if has_committed else REFUSED)
            if is_done or way not in OUTBOXES:
                self._tell(*UNANSWERED.get(way, ()))
            self._tell_caller("result" if is_done else "Declined")
        elif end == RETRIES and way in DELIVERIES:
            if is_done:
                self._tell(*UNANSWERED[way])
        else:
            self._tell("log", "traceback")
            self._tell_caller("RemoteError")

    def _commit(self, changes, record):
        saved = self.now._replace(changes=self.now.changes + changes)
        self._store(saved._replace(record=self._recorded(record)))

    def _recorded(self, record):
        way = self.case.way
        return None if way in (CALL, CAST, TIMER) or (way, record) == (REMINDER, BEGUN) else record

    def _store(self, saved):
        if saved != self.now:
            self.moments += self.now, saved
        self.now = saved

    def _tell(self, *news):
        self.now = self.now.told(*news)

    def _tell_caller(self, what):
        if self.case.way in (CALL, KEYED):
            self._tell(f"caller: {what}")


def without_a_kill(case):
    return Story(case, Outcome()).now._replace(record=None)


def with_kills(case):
    """Returns the outcomes that the kills must show, and those that they may show.

    The library also writes for itself: before a run, between two runs, and after the last one.
    """
    story = Story(case, Outcome())
    needed = {lasting(_after_a_kill(case, now)) for now in story.moments}
    others = [_after_a_kill(case, now) for now in story.pauses if case.way in DELIVERIES]
    if case.streams and case.idempotent:  # its first item records which life it reads
        others.append(_after_a_kill(case, Outcome(runs=1)))
    return needed, {*needed, *map(lasting, (*others, story.now))}


def _after_a_kill(case, now):
    if case.way in (CAST, TIMER):
        return now
    if case.way == CALL and not case.idempotent:
        return now.told("caller: unknown")
    if case.streams and not now.changes:  # a stream does not go on in a new life
        return now.told("caller: CalleeExited")
    return Story(case, now).now


def lasting(outcome):
    """A node that is killed may not get to log or list an error."""
    return outcome._replace(
        heard=tuple(one for one in outcome.heard if one not in ("debug log", "log", "traceback", "list")),
        record=None,
    )
