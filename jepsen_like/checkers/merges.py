"""Merges: an object with `hand_over` and `reconcile` counts each acknowledged change once, whether it has saved it or not.

A kill may lose a change, but must not excuse other losses. So the checker follows each change through the nodes that have had it.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from math import inf

from quorate.jepsen_like.history import History, Op, Pair
from quorate.jepsen_like.losses import lost_ends
from quorate.jepsen_like.verdict import Verdict, judge

from .entries import key_of

STOP_S = 5.0  # a fault that has ended so long before a node stops has not hindered its drain
CUTS = ("partition", "link", "database", "pause", "kill", "crash", "disk")  # the last four, of the majority
BROKEN_DISKS = ("disk-full", "disk-hang", "disk-stall", "disk-sync-error", "disk-write-error")
LOST_DISKS = ("directory", "rot")


def check_merges(history: History, final: Mapping[str, Sequence[int]]) -> Verdict:
    """Check that acknowledged changes count once, unknown ones at most once, and that a saved merge is not offered again.

    Expects pairs of f "add" with {"id": int}. With "peer", the operation also adds the negative id to that key. `final` has the ids of
    each key at the end. Notes of f "tally" are those of `workloads/tallies.py`. Notes of f "disk" say whether the node in their key has
    one, and those of f "exit" how its process has ended.

    A loss is excused only if the change is not known to be saved, and each node that had it has lost it in one of these ways: it was
    killed, it stopped cut off without a working disk, or its disk was lost. A lost end of the log (`losses.py`) also excuses the
    earlier changes that were not saved before it, and the unsaved changes of an object whose fence is from the lost time.
    """
    trail = _Trail(history)
    counts = Counter((key, id_) for key, ids in final.items() for id_ in ids)
    problems: list[str] = []
    unread: set[str] = set()
    acknowledged = excused = 0
    for key, id_, pair in _changes(history):
        count = counts.pop((key, id_), 0)
        change = f"{key}: {id_} (entry {pair.invoked.index})"
        acknowledged += pair.outcome == "ok"
        if key not in final:
            unread.add(key)
        elif count > 1:
            problems.append(f"{change} counts {count} times")
        elif count and pair.outcome == "fail":
            problems.append(f"{change} failed, but it counts")
        elif not count and pair.outcome == "ok":
            if trail.excuses(id_):
                excused += 1
            else:
                problems.append(f"{change} was acknowledged, and is lost")
    problems += [f"{key}: {id_} counts, but no client requested it" for key, id_ in counts]
    interrupted = sum(note.value["interrupted"] for note in trail.merged.values())
    summary = (
        f"{len(trail.merged):,} merges, {interrupted:,} of interrupted states; reconcile failed {trail.refusals:,} times; "
        f"{acknowledged:,} changes acknowledged, {excused:,} lost with a node or in a failover"
    )
    doubts = [f"{key} was changed and never read" for key in sorted(unread)]
    return judge("merges", [*problems, *trail.repeated], acknowledged - excused, summary, doubts=doubts)


def _changes(history: History) -> Iterator[tuple[str, int, Pair]]:
    for pair in history.pairs("add"):
        value = pair.invoked.value
        yield key_of(pair.invoked), value["id"], pair
        if "peer" in value:
            yield value["peer"], -value["id"], pair


class _Holdings:
    """The ids that one node has."""

    def __init__(self) -> None:
        self.has_disk = True
        self.living: dict[str, set[int]] = {}  # by key: the memory of the latest object
        self.handed: set[int] = set()  # they may be parked
        self.on_disk: set[int] = set()  # from earlier processes

    def take_memory(self) -> set[int]:
        ids = self.handed.union(*self.living.values())
        self.living.clear()
        self.handed.clear()
        return ids


class _Trail:
    """Where the ids of a history have been. A parked state is known by its key and its fence."""

    def __init__(self, history: History) -> None:
        self.merged: dict[tuple[str, int], Op] = {}  # the last merge of each state
        self.repeated: list[str] = []
        self.refusals = 0
        self._losses = lost_ends(history)
        self._nodes: defaultdict[str, _Holdings] = defaultdict(_Holdings)
        self._holders: defaultdict[int, set[str]] = defaultdict(set)  # the nodes that must not lose an id
        self._added: dict[int, Op] = {}
        self._saved: dict[int, Op] = {}  # the first note that proves it
        self._saved_merges: dict[tuple[str, int], Op] = {}
        self._starts: dict[int, Op] = {}  # by fence: the first, of any object
        self._taken: dict[tuple[str, int], list[int]] = {}  # by key and fence, until the first change
        self._faults: Counter[tuple[str, tuple[str, ...]]] = Counter()  # in progress, by kind and nodes
        self._ended_s: dict[tuple[str, tuple[str, ...]], float] = {}
        for note in history.observations():
            match note.f:
                case "tally":
                    self._follow(note)
                case "disk":
                    self._nodes[key_of(note)].has_disk = note.value
                case "exit":
                    self._exit(note)
                case "fault" | "fault over":
                    self._fault(note)

    def excuses(self, id_: int) -> bool:
        added, saved = self._added.get(id_), self._saved.get(id_)
        if added is None:
            return False
        if saved is None and not self._holders[id_]:
            return True
        if saved is None and self._is_taken_back(added.value["fence"]):
            return True  # the store has forgotten this owner, which answers until it notices that
        return any(loss.overlaps(added, saved or loss.note) for loss in self._losses)

    def _is_taken_back(self, fence: int) -> bool:
        """Fences are revisions of one log. An entity may start long after its partition has got the fence."""
        for loss in self._losses:
            lost = [one for one, start in self._starts.items() if loss.overlaps(start, start)]
            if lost and min(lost) <= fence <= max(lost):
                return True
        return False

    def _follow(self, note: Op) -> None:
        key, value = key_of(note), note.value
        node, ids = self._nodes[value["node"]], value.get("ids", [])
        match value["what"]:
            case "taken over":
                node.living[key] = set()
                self._hold(note)
                self._starts.setdefault(value["fence"], note)
                self._taken.setdefault((key, value["fence"]), ids)
                self._save_merges(note)
            case "added":
                self._hold(note)
                self._added[ids[0]] = note
                # An owner saves the state with which it began before it handles a message.
                self._save(self._taken.get((key, value["fence"]), ()), note)
                self._taken[key, value["fence"]] = []
            case "handed over":
                node.handed.update(ids)
            case "saved":
                self._save(ids, note)
                self._save_merges(note)
            case "offered":
                self._offer(note)
            case "merged":
                self.merged[key, value["parked"]] = note
            case "refused":
                self.refusals += 1

    def _hold(self, note: Op) -> None:
        name, ids = note.value["node"], note.value["ids"]
        self._nodes[name].living.setdefault(key_of(note), set()).update(ids)
        for id_ in ids:
            self._holders[id_].add(name)

    def _save(self, ids: Sequence[int], note: Op) -> None:
        for id_ in ids:
            self._saved.setdefault(id_, note)

    def _save_merges(self, note: Op) -> None:
        for fence in note.value["merges"]:
            state = key_of(note), fence
            if state not in self._saved_merges:
                self._saved_merges[state] = note
                self._save(self.merged[state].value["ids"], note)

    def _offer(self, note: Op) -> None:
        state = key_of(note), note.value["parked"]
        saved = self._saved_merges.pop(state, None)
        if saved is not None and not any(loss.overlaps(self.merged[state], saved) for loss in self._losses):
            self.repeated.append(
                f"{note.key}: the state of fence {state[1]} was offered again (entry {note.index}), "
                f"although its merge was saved (entry {saved.index})"
            )

    def _exit(self, note: Op) -> None:
        name = key_of(note)
        node = self._nodes[name]
        ids = node.take_memory()
        faults = [
            fault
            for fault, count in self._faults.items()
            if count or self._ended_s.get(fault, -inf) > note.time_s - STOP_S
        ]
        is_cut_off = any(kind.startswith(CUTS) for kind, _ in faults)
        is_broken = any(kind.startswith(BROKEN_DISKS) and name in nodes for kind, nodes in faults)
        if note.value != "stopped" or is_broken or (is_cut_off and not node.has_disk):
            self._lose(name, ids)
        else:
            node.on_disk |= ids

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

    def _lose(self, name: str, ids: set[int]) -> None:
        for id_ in ids:
            self._holders[id_].discard(name)
