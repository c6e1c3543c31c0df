"""Merges: an object with `hand_over` counts each acknowledged change once, and none of a message that has failed.

A kill may lose a change that was to be saved in the background, but must not excuse other losses. So the checker follows each change
through the nodes that have had it.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import inf

from quorate.jepsen_like.history import History, Op, Pair
from quorate.jepsen_like.losses import lost_ends
from quorate.jepsen_like.verdict import Verdict, judge

from .entries import key_of

STOP_S = 5.0  # a fault that has ended so long before a node stops has not hindered its drain
RECOVERED_S = 0.5  # in its place, if the node is known to have a session as it closes
PARKED_S = 2.0  # after the end of a lease, until a working disk has the state
LEFT_S = 10.0  # the same after a stop with a lease, which may end before the store has taken the state
LEASE_S = 2.7  # with the preset "lan"; after a lost end of the log, no new owner starts sooner
READ_S = 2.0  # at most, from the moment that a read shows until its note
DUE_S = 5.0  # after a change, until its save in the background is due
SAVE_S = 2.0  # the allowance for that save, in which the node has to be able to write
PULSE_S = 1.0  # at most, between two pulses of a node that is able to write
CUTS = (
    "partition",
    "link",
    "database",
    "expiry",
    "pause",
    "kill",
    "crash",
    "disk",
)  # the last four, of the majority
BROKEN_DISKS = ("disk-full", "disk-hang", "disk-stall", "disk-sync-error", "disk-write-error")
LOST_DISKS = ("directory", "rot")
DELAYS = ("disk", "pause", "cpu", "busy")  # of the way from a stop to the disk

Change = tuple[str, int]
"""A key and an id."""


def check_merges(history: History, final: Mapping[str, Sequence[int]]) -> Verdict:
    """Check that acknowledged changes count once, unknown ones at most once, and that a saved merge is not offered again.

    Expects pairs of f "add" with {"id": int}. With "peer", the operation also adds the negative id to that key. Pairs of f "publish" are
    additions that are never acknowledged, those of f "create" give the object a first state with their id, and those of f "delete" delete
    it. `final` has the ids of each key at the end.
    Notes of f "tally" are those of `workloads/tallies.py`, and those of f "pulse" are of `workloads/pulses.py`. Notes of f "disk" say
    whether the node in their key has one, those of f "closing" whether it has a session as it stops, and those of f "exit" how its process
    has ended. The last note of f "parked" has the number of parked states by node, and each has to be 0.

    A change that is known to be saved has to count, as if it was acknowledged. One that was made before a deletion began must not.
    A change that was undone must be in no later state, and a first state must be in each start until a deletion.

    An acknowledged change counts as saved if its class has no `reconcile`. Otherwise it does once a node has had it for `DUE_S`, and has
    then been able to write for `SAVE_S`.

    A loss is excused only if the object may have been deleted since, or if the change is not known to be saved, and each node that had
    it has lost it in one of these ways: it was killed before its disk could have the change, it stopped cut off without a working disk,
    or its disk was lost. A lost end of the log (`losses.py`) also excuses the earlier changes that were not saved before it, and the
    unsaved changes of an object whose fence is from the lost time.
    """
    trail = _Trail(history)
    counts = Counter((key, id_) for key, ids in final.items() for id_ in ids)
    problems: list[str] = []
    unread: set[str] = set()
    acknowledged = excused = deleted = 0
    for change, first, outcome in _changes(history):
        count = counts.pop(change, 0)
        text = f"{change[0]}: {change[1]} (entry {first.index})"
        acknowledged += outcome == "ok"
        if change[0] not in final:
            unread.add(change[0])
        elif count > 1:
            problems.append(f"{text} counts {count} times")
        elif count and outcome == "fail":
            problems.append(f"{text} failed, but it counts")
        elif count and change in trail.undone:
            problems.append(f"{text} was undone (entry {trail.undone[change].index}), but it counts")
        elif count and (deletion := trail.deletion_of(change)) is not None:
            problems.append(f"{text} was deleted (entry {deletion.index}), and is back")
        elif not count and (outcome == "ok" or trail.is_due(change)):
            if trail.may_be_deleted(change):
                deleted += outcome == "ok"
            elif trail.excuses(change):
                excused += outcome == "ok"
            else:
                problems.append(f"{text} was {'acknowledged' if outcome == 'ok' else 'saved'}, and is lost")
    problems += [f"{key}: {id_} counts, but no client requested it" for key, id_ in counts]
    problems += [*trail.problems, *_still_parked(history)]
    summary = (
        f"{len(trail.merged):,} merges; reconcile failed {trail.refusals:,} times; {len(trail.undone):,} changes undone, "
        f"{acknowledged:,} acknowledged, {deleted:,} deleted, {excused:,} lost with a node or in a failover"
    )
    doubts = [f"{key} was changed and never read" for key in sorted(unread)]
    return judge("merges", problems, acknowledged - excused - deleted, summary, doubts=doubts)


def _changes(history: History) -> Iterator[tuple[Change, Op, str]]:
    """Yield each change with its first entry and its outcome."""
    for change, pair in _requests(history):
        yield change, pair.invoked, pair.outcome
    for pair in history.pairs("publish"):
        yield (key_of(pair.invoked), pair.invoked.value["id"]), pair.invoked, "info"
    for note in history.notes("tally"):
        if note.value.get("own"):
            yield (key_of(note), note.value["ids"][0]), note, "info"


def _requests(history: History) -> Iterator[tuple[Change, Pair]]:
    """Yield the changes that an operation can acknowledge."""
    for pair in (*history.pairs("add"), *history.pairs("create")):
        value = pair.invoked.value
        yield (key_of(pair.invoked), value["id"]), pair
        if "peer" in value:
            yield (value["peer"], -value["id"]), pair


def _still_parked(history: History) -> Iterator[str]:
    for note in history.notes("parked")[-1:]:
        for node, count in note.value.items():
            if count:
                yield f"{node} still has {count:,} parked states after the heal (entry {note.index})"


class _Holdings:
    """The changes that one node has."""

    def __init__(self) -> None:
        self.has_disk = True
        self.has_session = False  # as it closes
        self.living: dict[str, set[Change]] = {}  # by key: the memory of the latest object
        self.handed: list[tuple[Op, set[Change]]] = []  # they may be parked
        self.on_disk: set[Change] = set()
        self.unsaved_since_s: dict[str, dict[Change, float]] = {}  # by the key of a running object
        self.leaseless: list[
            tuple[Op, set[Change]]
        ] = []  # the latest pulses without a lease, with the memory
        self.handed_unsaved_s: dict[str, dict[Change, float]] = {}  # what that had at the last stop
        self.starts: dict[str, Op] = {}  # by key: the latest
        self._pulse_s = -inf  # of the last one, if that has written
        self._able_since_s = inf

    def take_overdue(self, pulse: Op) -> list[Change]:
        """Return the changes that the node has had to save by this pulse."""
        now_s, has_lease = pulse.time_s, pulse.value["has_lease"]
        if has_lease:
            self.leaseless.clear()
        else:
            self.leaseless.append((pulse, set[Change]().union(*self.living.values())))
        if now_s - self._pulse_s > PULSE_S:
            self._able_since_s = now_s
        self._pulse_s = now_s if has_lease and pulse.value["has_written"] else -inf
        if self._pulse_s - self._able_since_s < SAVE_S:
            return []
        overdue: list[Change] = []
        for unsaved in self.unsaved_since_s.values():
            for change, since_s in list(unsaved.items()):
                if since_s + DUE_S + SAVE_S <= now_s:
                    overdue.append(change)
                    del unsaved[change]
        return overdue

    def take_memory(self) -> set[Change]:
        changes = set[Change]().union(*self.living.values(), *(changes for _, changes in self.handed))
        self.living.clear()
        self.handed.clear()
        self.unsaved_since_s.clear()
        self.leaseless.clear()
        self._pulse_s = -inf
        return changes

    def earlier_fence(self, start: Op) -> int | None:
        """If a new instance goes on from the memory of the last one, in the same ownership, return the fence of that one."""
        last, self.starts[key_of(start)] = self.starts.get(key_of(start)), start
        if last is None or not start.value.get("from_memory"):
            return None
        return last.value["fence"] if last.value.get("ownership") == start.value["ownership"] else None

    def take_back(self, key: str, fence: int) -> None:
        """If a move is called off, the same ownership takes its state over again. That state was neither parked nor saved."""
        same = key, fence, "move"
        self.handed = [
            (note, changes)
            for note, changes in self.handed
            if (note.key, note.value["fence"], note.value.get("cause")) != same
        ]


class _Trail:
    """Where the changes of a history have been. A parked state is known by its key and its fence."""

    def __init__(self, history: History) -> None:
        self.merged: dict[tuple[str, int], Op] = {}  # the last merge of each state
        self.undone: dict[Change, Op] = {}
        self.problems: list[str] = []
        self.refusals = 0
        self._losses = lost_ends(history)
        self._nodes: defaultdict[str, _Holdings] = defaultdict(_Holdings)
        self._holders: defaultdict[Change, set[str]] = defaultdict(set)  # the nodes that must not lose it
        self._added: dict[Change, Op] = {}
        self._saved: dict[Change, Op] = {}  # the first note that proves it
        self._saved_merges: dict[tuple[str, int], Op] = {}
        self._starts: dict[int, Op] = {}  # by fence: the first, of any object
        self._empty_starts: dict[str, Op] = {}  # by key: the last start with a first state, or with none
        self._reads = {key_of(note): note for note in history.notes("counted")}  # the last of each key
        self._taken: dict[tuple[str, int], set[Change]] = {}  # by key and fence, until the first message
        self._faults: Counter[tuple[str, tuple[str, ...]]] = Counter()  # in progress, by kind and nodes
        self._ended_s: dict[tuple[str, tuple[str, ...]], float] = {}
        self._deletions: defaultdict[str, list[Pair]] = defaultdict(list)  # by key, unless they have failed
        for pair in history.pairs("delete"):
            if pair.outcome != "fail":
                self._deletions[key_of(pair.invoked)].append(pair)
        self._creations: defaultdict[str, list[Pair]] = defaultdict(
            list
        )  # by key, until one is found missing
        self._first_states: set[Change] = set()
        self._saves_first: set[str] = set()  # the keys of objects without `reconcile`
        self._acknowledged = {
            change: pair.completed
            for change, pair in _requests(history)
            if pair.completed and pair.outcome == "ok"
        }
        for pair in history.pairs("create"):
            self._create(pair)
        for note in history.observations():
            match note.f:
                case "pulse":
                    self._save(self._nodes[key_of(note)].take_overdue(note), note)
                case "tally":
                    self._follow(note)
                case "disk":
                    self._nodes[key_of(note)].has_disk = note.value
                case "closing":
                    self._nodes[key_of(note)].has_session = note.value
                case "exit":
                    self._exit(note)
                case "fault" | "fault over":
                    self._fault(note)

    def is_due(self, change: Change) -> bool:
        """Whether it was saved before the last read of its object."""
        saved, read = self._saved.get(change), self._reads.get(change[0])
        return saved is not None and read is not None and saved.time_s < read.time_s - READ_S

    def deletion_of(self, change: Change) -> Op | None:
        """Return the beginning of a deletion that has certainly ended this change."""
        added = (self._acknowledged if change in self._first_states else self._added).get(change)
        for pair in self._deletions[change[0]]:
            is_later = added is not None and added.index < pair.invoked.index
            if is_later and pair.outcome == "ok" and not any(loss.may_hold(pair) for loss in self._losses):
                return pair.invoked
        return None

    def may_be_deleted(self, change: Change) -> bool:
        """A deletion of unknown outcome may take effect at any later time. One that has shows as a start with a first state, or with none."""
        added, start = self._added.get(change), self._empty_starts.get(change[0])
        if added is None or start is None or start.index < added.index:
            return False
        return self._may_delete_between(added, start)

    def _may_delete_between(self, added: Op, start: Op) -> bool:
        return any(
            pair.invoked.index < start.index
            and (pair.completed is None or pair.outcome != "ok" or added.index < pair.completed.index)
            for pair in self._deletions[key_of(added)]
        )

    def excuses(self, change: Change) -> bool:
        added, saved = self._added.get(change), self._saved.get(change)
        if added is None:
            return False
        if saved is None and not self._holders[change]:
            return True
        if saved is None and self._is_taken_back(added.value["fence"]):
            return True  # the store has forgotten this owner, which answers until it notices that
        return any(loss.overlaps(added, saved or loss.note) for loss in self._losses)

    def _is_taken_back(self, fence: int) -> bool:
        """Whether the record of this ownership may be among the lost rows. Its objects may still start until its lease ends.

        Fences are revisions of one log. So a fence is kept if an object had started with it, or with a higher one, before the lost time.
        """
        start = self._starts.get(fence)
        for loss in self._losses:
            kept = max((one for one, note in self._starts.items() if note.time_s < loss.since_s), default=0)
            if start is not None and fence > kept and start.time_s < loss.note.time_s + LEASE_S:
                return True
        return False

    def _create(self, pair: Pair) -> None:
        change = key_of(pair.invoked), pair.invoked.value["id"]
        self._first_states.add(change)
        self._added[change] = pair.invoked
        if change in self._acknowledged:
            self._save([change], self._acknowledged[change])
            self._creations[change[0]].append(pair)

    def _follow(self, note: Op) -> None:
        key, value = key_of(note), note.value
        node, changes = self._nodes[value["node"]], _changes_in(note)
        match value["what"]:
            case "taken over":
                node.living[key] = set()
                node.unsaved_since_s.pop(key, None)
                earlier = node.earlier_fence(note)
                node.take_back(key, earlier or value["fence"])
                if value.get("saves_first"):
                    self._saves_first.add(key)
                self._hold(note)
                if earlier is not None:  # its changes are as old as before
                    node.unsaved_since_s.setdefault(key, {}).update(node.handed_unsaved_s.pop(key, {}))
                self._starts.setdefault(value["fence"], note)
                inherited = changes if earlier is None else self._taken.get((key, earlier), set())
                self._taken.setdefault((key, value["fence"]), inherited)
                self._save_merges(note)
                self._require_undone(note)
                self._require_first_states(note)
                if changes <= self._first_states:
                    self._empty_starts[key] = note
            case "added":
                self._hold(note)
                self._added[key, value["ids"][0]] = note
                if not value.get(
                    "own"
                ):  # an owner saves the state with which it began before it handles a message
                    self._save(self._taken.get((key, value["fence"]), ()), note)
                    self._taken[key, value["fence"]] = set()
            case "handed over":
                node.handed.append((note, changes))
                node.handed_unsaved_s[key] = node.unsaved_since_s.pop(key, {})
            case "undone":
                self.undone.update(dict.fromkeys(changes, note))
            case "saved":
                self._save(changes, note)
                self._save_merges(note)
            case "offered":
                self._offer(note)
            case "merged":
                self.merged[key, value["parked"]] = note
                self._require_undone(note)
            case "refused":
                self.refusals += 1

    def _require_undone(self, state: Op) -> None:
        for change in sorted(_changes_in(state) & self.undone.keys()):
            undone = self.undone.pop(change)
            self.problems.append(
                f"{change[0]}: {change[1]} was undone (entry {undone.index}), but is in the state of entry {state.index}"
            )

    def _require_first_states(self, start: Op) -> None:
        """The last read cannot show this, because an object that is created again and again has few of its first states left by then."""
        creations = self._creations[key_of(start)]
        for pair in list(creations):
            created, id_ = pair.invoked, pair.invoked.value["id"]
            if start.index < created.index or id_ in start.value["ids"]:
                continue
            creations.remove(pair)
            is_lost = any(loss.may_hold(pair) for loss in self._losses)
            if not is_lost and not self._may_delete_between(created, start):
                self.problems.append(
                    f"{start.key}: it has started (entry {start.index}) without its first state {id_} (entry {created.index})"
                )

    def _hold(self, note: Op) -> None:
        key, name, changes = key_of(note), note.value["node"], _changes_in(note)
        node = self._nodes[name]
        node.living.setdefault(key, set()).update(changes)
        for change in changes:
            self._holders[change].add(name)
            if change in self._saved or (reply := self._acknowledged.get(change)) is None:
                continue
            if key in self._saves_first:
                self._save([change], reply)
            else:
                node.unsaved_since_s.setdefault(key, {})[change] = max(note.time_s, reply.time_s)

    def _save(self, changes: Iterable[Change], note: Op) -> None:
        for change in changes:
            self._saved.setdefault(change, note)

    def _save_merges(self, note: Op) -> None:
        for fence in note.value["merges"]:
            state = key_of(note), fence
            if state not in self._saved_merges:
                self._saved_merges[state] = note
                self._save(_changes_in(self.merged[state]), note)

    def _offer(self, note: Op) -> None:
        state = key_of(note), note.value["parked"]
        saved = self._saved_merges.pop(state, None)
        if saved is not None and not any(loss.overlaps(self.merged[state], saved) for loss in self._losses):
            self.problems.append(
                f"{note.key}: the state of fence {state[1]} was offered again (entry {note.index}), "
                f"although its merge was saved (entry {saved.index})"
            )

    def _exit(self, note: Op) -> None:
        name = key_of(note)
        node = self._nodes[name]
        for handed, changes in node.handed if node.has_disk else ():
            if "cause" in handed.value and self._has_reached_disk(
                handed, note
            ):  # a saved run may have no cause
                node.on_disk |= changes
        for pulse, changes in node.leaseless if node.has_disk else ():
            if self._has_reached_disk(pulse, note):
                node.on_disk |= changes  # also in a grace, in which no object stops
        changes = node.take_memory()
        since_s = note.time_s - (RECOVERED_S if node.has_session else STOP_S)
        node.has_session = False
        is_cut_off = self._had_fault(CUTS, since_s)
        is_broken = self._had_fault(BROKEN_DISKS, note.time_s - STOP_S, name)
        if note.value != "stopped" or is_broken or (is_cut_off and not node.has_disk):
            self._lose(name, changes - node.on_disk)
        else:
            node.on_disk |= changes

    def _has_reached_disk(self, since: Op, exit_: Op) -> bool:
        """Whether a state was parked or saved between a stop or the end of a lease, and the end of its process."""
        if self._had_fault(DELAYS, since.time_s, key_of(exit_)):
            return False
        is_leaseless = since.f == "pulse" or since.value["cause"] == "lease"
        return exit_.time_s - since.time_s > (PARKED_S if is_leaseless else LEFT_S)

    def _had_fault(self, kinds: tuple[str, ...], since_s: float, node: str | None = None) -> bool:
        """Whether a fault of these kinds is in progress, or was after `since_s`. With a `node`, only its faults count."""
        return any(
            kind.startswith(kinds) and (node is None or node in nodes)
            for (kind, nodes), count in self._faults.items()
            if count or self._ended_s.get((kind, nodes), -inf) > since_s
        )

    def _fault(self, note: Op) -> None:
        kind, names = note.value["kind"], tuple(note.value["nodes"])
        if note.f == "fault over":
            self._faults[kind, names] -= 1
            self._ended_s[kind, names] = note.time_s
        else:
            self._faults[kind, names] += 1
        if kind.startswith(LOST_DISKS):
            for name in names:
                self._lose(name, self._nodes[name].on_disk)
                self._nodes[name].on_disk = set()

    def _lose(self, name: str, changes: set[Change]) -> None:
        for change in changes:
            self._holders[change].discard(name)


def _changes_in(note: Op) -> set[Change]:
    key = key_of(note)
    return {(key, id_) for id_ in note.value.get("ids", ())}
