"""The kinds of faults: their names, groups and descriptions, and what the fields of a `Fault` mean for them.

    select("all,-rot") -> the names of all kinds except those of the group `rot`

`ALL_KINDS` is the only list of them. Random plans, `describe` and `quorate jepsen faults` use it. `nemesis.py` has an
injector for each of the simulation's `SIM_KINDS`, and a test runs them all.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from quorate.core import QuorateError

Takes = Literal["one", "two", "third", "half", "side", "minority", "all", "order", "none"]
"""How many nodes a random plan names in a fault of a kind. `side` is 1 to all but one, and `minority` is 1 to the
largest minority. `order` is all nodes, in an order that matters. `none` is for faults of all nodes, which name none."""


class PlanError(QuorateError):
    """A fault, a plan or a selection of kinds of faults is invalid, or this computer cannot inject a fault.

    The message says which and why. `quorate jepsen faults` lists the kinds.
    """


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of fault.

    `doc` describes the kind. `says` is the template that describes one fault, with `{nodes}`, `{amount}` and `{every}` in
    place of its fields. In a random plan, `shortest` and `longest` limit the duration, in session lifetimes; `amounts`
    limits `Fault.amount`, whose meaning is `amount_is`; and `periods_s` limits `Fault.every_s`. `min_nodes` is the
    smallest cluster with such faults. Without `in_all`, only its name or its group selects it.
    """

    name: str
    group: str
    doc: str
    says: str
    takes: Takes = "one"
    shortest: float = 0.1
    longest: float = 3.0
    min_nodes: int = 1
    amounts: tuple[float, float] | None = None
    amount_is: str = ""
    periods_s: tuple[float, float] | None = None
    in_all: bool = True


def _partition(name: str, doc: str, says: str, takes: Takes, min_nodes: int = 2) -> Kind:
    return Kind(f"partition-{name}", "partition", doc, says, takes, 0.1, 3.0, min_nodes)


def _pause(
    name: str, doc: str, whom: str, takes: Takes = "one", min_nodes: int = 1, longest: float = 3.0
) -> Kind:
    says = f"{whom} paused after {{amount:.0f}} more callbacks"
    amount_is = "callbacks that the process still runs, so that it stops in the middle of its work"
    return Kind(f"pause-{name}", "pause", doc, says, takes, 0.1, longest, min_nodes, (1.0, 60.0), amount_is)


def _syncing(suffix: str, doc: str) -> Kind:
    says = "syncs take {amount:.3f} s longer; all nodes crash, losing writes" + suffix.replace("-", " ")
    amount_is = "seconds added to each sync"
    return Kind(f"crash-all-syncing{suffix}", "crash", doc, says, "none", 0.2, 1.0, 1, (0.01, 0.4), amount_is)


_PARTITIONS = (
    _partition(
        "one", "one node is cut off from all the others", "{nodes} cut off from all the others", "one"
    ),
    _partition(
        "leader",
        "the leader of the store is cut off from all the others",
        "the leader (or {nodes} if there is none) cut off from all the others",
        "one",
    ),
    _partition(
        "halves",
        "the cluster is split into two halves, whose sizes differ by at most one",
        "{nodes} cut off from the rest",
        "half",
    ),
    _partition(
        "third",
        "less than a third of the nodes is cut off from the rest",
        "{nodes} cut off from the rest",
        "third",
        4,
    ),
    _partition(
        "ring",
        "each node reaches a majority, but no two nodes reach the same one",
        "nodes reach only their neighbours on the ring {nodes}",
        "order",
        4,
    ),
    _partition(
        "bridge",
        "the cluster is split into two halves, and only one node reaches both",
        "split into two halves; only the first of {nodes} reaches both",
        "order",
        3,
    ),
    _partition(
        "two",
        "two nodes cannot reach each other, but both reach all others",
        "{nodes} cut off from each other",
        "two",
        3,
    ),
    _partition(
        "two-leader",
        "the leader and another node cannot reach each other, but both reach all others",
        "the leader cut off from one of {nodes}",
        "two",
        3,
    ),
    _partition(
        "one-way",
        "some nodes receive everything, but nothing that they send reaches the others",
        "nothing from {nodes} reaches the others",
        "side",
    ),
    _partition(
        "swizzle",
        "nodes are cut off one by one, and reconnected in another order",
        "cut off one by one, then reconnected: {nodes}",
        "order",
    ),
    Kind(
        "partition-fading",
        "partition",
        "messages to a node are late, then those from it are lost: replies arrive after the cut",
        "{nodes} receives everything {amount:.3f} s late; then nothing from it reaches the others",
        "one",
        1.0,
        3.0,
        2,
        (0.1, 1.0),
        "seconds added to the latency of what the node receives, plus or minus half",
    ),
    Kind(
        "partition-fading-leader",
        "partition",
        "messages to the leader are late, then those from it are lost",
        "the leader (or {nodes} if there is none) receives everything {amount:.3f} s late; "
        "then nothing from it reaches the others",
        "one",
        1.0,
        3.0,
        2,
        (0.1, 1.0),
        "seconds added to the latency of what the node receives, plus or minus half",
    ),
)

_LINKS = (
    Kind(
        "link-hold",
        "link",
        "data between two nodes is held, and delivered all together at the end",
        "data between {nodes} is held",
        "two",
        min_nodes=2,
    ),
    Kind(
        "link-latency",
        "link",
        "the latency of all links of a node is higher, and varies",
        "data to and from {nodes} takes {amount:.3f} s longer, plus or minus half",
        amounts=(0.02, 0.6),
        amount_is="seconds added to the latency of each link, plus or minus half",
        min_nodes=2,
    ),
    Kind(
        "link-latency-all",
        "link",
        "the latency of all links is higher, and varies",
        "data between all nodes takes {amount:.3f} s longer, plus or minus half",
        "none",
        amounts=(0.02, 0.2),
        amount_is="seconds added to the latency of each link, plus or minus half",
        min_nodes=2,
    ),
    Kind(
        "link-bandwidth",
        "link",
        "the links of a node have a low bandwidth",
        "the links of {nodes} carry {amount:.0f} bytes per second",
        amounts=(2_000.0, 200_000.0),
        amount_is="bytes per second on each link",
        min_nodes=2,
    ),
    Kind(
        "link-reset",
        "link",
        "the connections of a node are reset repeatedly",
        "the connections of {nodes} reset every {every:.2f} s",
        periods_s=(0.1, 1.5),
        min_nodes=2,
    ),
    Kind(
        "link-half-open",
        "link",
        "connections of a node are closed at one end only, and the other end is not notified",
        "the connections of {nodes} left half open every {every:.2f} s",
        periods_s=(0.3, 2.0),
        min_nodes=2,
    ),
    Kind(
        "link-slow-reader",
        "link",
        "a node reads slowly from its sockets",
        "{nodes} reads {amount:.0f} bytes per second",
        amounts=(500.0, 20_000.0),
        amount_is="bytes per second that the node reads",
        min_nodes=2,
    ),
    Kind(
        "link-deaf",
        "link",
        "a node loses its connections, accepts new ones and never responds",
        "{nodes} accepts connections and never responds",
        min_nodes=2,
    ),
)

_PROCESSES = (
    Kind("kill-one", "kill", "a process is killed, and restarted later", "{nodes} killed"),
    Kind(
        "kill-leader",
        "kill",
        "the leader's process is killed",
        "the leader (or {nodes} if there is none) killed",
    ),
    Kind(
        "kill-minority",
        "kill",
        "a minority of the processes is killed at the same time",
        "{nodes} killed",
        "minority",
        min_nodes=3,
    ),
    Kind(
        "kill-all",
        "kill",
        "every process is killed at the same time",
        "every node killed",
        "none",
        longest=1.0,
    ),
    Kind(
        "kill-all-elected",
        "kill",
        "the leader is killed, and all other nodes as soon as one of them is elected",
        "messages take {amount:.3f} s longer; the leader killed, and all others as soon as one is elected",
        "none",
        0.7,
        1.5,
        3,
        (0.02, 0.2),
        "seconds added to the latency of each link, plus or minus half",
    ),
    Kind("crash-one", "crash", "a node loses power: unsynced data is lost or torn", "{nodes} crashed"),
    Kind(
        "crash-leader",
        "crash",
        "the leader loses power",
        "the leader (or {nodes} if there is none) crashed",
    ),
    Kind(
        "crash-out-of-order",
        "crash",
        "a node loses power, and later unsynced writes may survive without earlier ones",
        "{nodes} crashed, losing unsynced writes out of order",
    ),
    Kind(
        "crash-all",
        "crash",
        "every node loses power at the same time: acknowledged data must survive",
        "every node crashed",
        "none",
        longest=1.0,
    ),
    Kind(
        "crash-all-out-of-order",
        "crash",
        "every node loses power, and later unsynced writes may survive without earlier ones",
        "every node crashed, losing unsynced writes out of order",
        "none",
        longest=1.0,
    ),
    _syncing("", "syncs are slow, and every node loses power while they are in progress"),
    _syncing(
        "-out-of-order",
        "every node loses power during slow syncs; later writes may survive without earlier ones",
    ),
    _pause("one", "a process is paused, and continues later", "{nodes}"),
    _pause("leader", "the leader's process is paused", "the leader (or {nodes} if there is none)"),
    _pause("minority", "a minority of the processes is paused", "{nodes}", "minority", 3),
    _pause("all", "every process is paused", "every node", "none", longest=1.5),
)

_CLOCKS = (
    Kind(
        "clock-jump",
        "clock",
        "a wall clock jumps, and later jumps back",
        "the wall clock of {nodes} wrong by {amount:+.1f} s",
        amounts=(0.05, 300.0),
        amount_is="seconds, forward or (negative) back",
    ),
    Kind(
        "clock-strobe",
        "clock",
        "a wall clock jumps back and forth",
        "the wall clock of {nodes} jumps back and forth by {amount:+.1f} s, every {every:.2f} s",
        amounts=(0.05, 300.0),
        amount_is="seconds",
        periods_s=(0.02, 0.5),
    ),
    Kind(
        "clock-rate",
        "clock",
        "a monotonic clock runs fast or slow, within the drift that leases allow for",
        "the clock of {nodes} runs at {amount:.3f} times its normal rate",
        longest=6.0,
        amount_is="the rate; a random plan stays within half of `Timing.drift` of 1",
    ),
)

_DISKS = (
    Kind(
        "disk-slow",
        "disk",
        "each sync takes longer",
        "each sync of {nodes} takes {amount:.3f} s longer",
        amounts=(0.005, 0.4),
        amount_is="seconds added to each sync",
    ),
    Kind(
        "disk-slow-all",
        "disk",
        "each sync of every node takes longer, so the same data is unsynced everywhere",
        "each sync of every node takes {amount:.3f} s longer",
        "none",
        amounts=(0.005, 0.2),
        amount_is="seconds added to each sync",
        min_nodes=2,
    ),
    Kind("disk-stall", "disk", "a disk stalls: syncs wait until it continues", "the disk of {nodes} stalls"),
    Kind(
        "disk-hang",
        "disk",
        "a disk hangs: no sync returns for up to 20 session lifetimes",
        "the disk of {nodes} hangs",
        shortest=5.0,
        longest=20.0,
    ),
    Kind(
        "disk-hang-leader",
        "disk",
        "the leader's disk hangs: no sync returns for up to 20 session lifetimes",
        "the disk of the leader (or {nodes} if there is none) hangs",
        shortest=5.0,
        longest=20.0,
    ),
    Kind(
        "disk-full",
        "disk",
        "a disk is full; if the node exits, it is restarted when there is space again",
        "the disk of {nodes} full except for {amount:.0f} bytes",
        amounts=(0.0, 200.0),
        amount_is="bytes that still fit",
    ),
    Kind(
        "disk-sync-error",
        "disk",
        "syncs fail and lose their data; the node is restarted on a repaired disk",
        "syncs of {nodes} fail",
    ),
    Kind(
        "disk-write-error",
        "disk",
        "writes fail; the node is restarted on a repaired disk",
        "writes of {nodes} fail",
    ),
    Kind(
        "rot-log",
        "rot",
        "a node is killed, and a synced byte of its log is corrupted: it heals, or stays down",
        "{nodes} killed, a byte of its log corrupted",
        shortest=0.2,
        longest=0.6,
        min_nodes=3,
        amounts=(0.0, 1.0),
        amount_is="position in the file, from 0 to 1",
    ),
    Kind(
        "rot-snapshot",
        "rot",
        "a node is killed, and a byte of its newest snapshot is corrupted",
        "{nodes} killed, a byte of its newest snapshot corrupted",
        shortest=0.2,
        longest=0.6,
        min_nodes=3,
        amounts=(0.0, 1.0),
        amount_is="position in the file, from 0 to 1",
    ),
)

_OTHERS = (
    Kind(
        "directory-lost",
        "directory",
        "a node restarts with an empty disk; the next one only after the others have filled it",
        "{nodes} killed, its disk replaced with an empty one",
        min_nodes=3,
    ),
    Kind(
        "directory-returned",
        "directory",
        "a node restarts with an empty disk, and after the others have filled it, with its old one",
        "{nodes} killed, its disk replaced with an empty one, and later with the old one",
        min_nodes=3,
    ),
    Kind(
        "voter-replaced",
        "voter",
        "a voter gives its vote to a node that had none",
        "the vote of {nodes} given to another node",
    ),
    Kind(
        "voter-replaced-leader",
        "voter",
        "the leader gives its vote to a node that had none",
        "the vote of the leader (or {nodes} if there is none) given to another node",
    ),
    Kind(
        "voter-demoted",
        "voter",
        "a node that had no vote gets one, and then a voter loses its own",
        "a vote given to another node, and then that of {nodes} taken away",
    ),
    Kind(
        "voter-removed",
        "voter",
        "a voter is killed, removed from the cluster, and started again",
        "{nodes} killed and removed from the voters",
    ),
    Kind(
        "cpu-slow",
        "cpu",
        "a node's processor is slow, as on an overloaded machine",
        "all computing of {nodes} takes {amount:.0f} times as long",
        amounts=(3.0, 60.0),
        amount_is="the factor by which computing takes longer",
    ),
    Kind(
        "busy-loop",
        "busy",
        "each turn of a node's event loop is long, as in a busy web worker; not part of `all`",
        "each turn of the event loop of {nodes} takes {amount:.3f} s longer",
        shortest=1.0,
        longest=4.0,
        amounts=(0.12, 1.0),
        amount_is="seconds added to each turn",
        in_all=False,
    ),
    Kind(
        "peer-hostile",
        "peer",
        "a node sends the others invalid data, in addition to its own messages",
        "{nodes} sends the others invalid data every {every:.2f} s",
        periods_s=(0.02, 0.5),
        min_nodes=2,
    ),
    Kind(
        "restart-drain",
        "restart",
        "a node gets SIGTERM, hands over, and is restarted later",
        "{nodes} drained",
    ),
    Kind(
        "restart-rolling",
        "restart",
        "all nodes are drained and restarted, one after the other",
        "drained and restarted one by one: {nodes}",
        "order",
    ),
)


def _database(name: str, doc: str, says: str = "", takes: Takes = "none", **more: Any) -> Kind:
    more = {"longest": 1.5 if takes == "none" else 3.0, "min_nodes": 2 if takes == "side" else 1} | more
    return Kind(f"{DATABASE}-{name}", DATABASE, doc, says or doc, takes, **more)


DATABASE = "database"
LOSSY = ("database-failover", "database-failover-cut")
"""The kinds that lose acknowledged writes."""
LATE_EXPIRY = "expiry-late"
_DELAY = "the most seconds that are added to each way"
_LAG = "seconds by which the standby lags"

_DATABASE = (
    _database("away", "the database refuses all nodes"),
    _database("refusing", "the database refuses some nodes", "the database refuses {nodes}", "side"),
    _database("silent", "the database responds to no node"),
    _database("cut", "some nodes cannot reach the database", "{nodes} cut off from the database", "side"),
    _database(
        "cut-leader",
        "the leader cannot reach the database",
        "the leader (or {nodes} if there is none) cut off from the database",
        "one",
    ),
    _database(
        "slow",
        "statements and their replies take longer, and overtake each other",
        "each way to and from the database takes up to {amount:.3f} s longer",
        amounts=(0.02, 0.6),
        amount_is=_DELAY,
        longest=3.0,
    ),
    _database(
        "slow-one",
        "the statements of one node and their replies take longer",
        "each way between {nodes} and the database takes up to {amount:.3f} s longer",
        "one",
        amounts=(0.05, 2.0),
        amount_is=_DELAY,
    ),
    _database(
        "lost-reply",
        "statements have their effect, but their connections break before the reply",
        "{amount:.0%} of the database's replies lost",
        amounts=(0.05, 0.8),
        amount_is="the share of the replies",
        longest=3.0,
    ),
    _database(
        "late",
        "some statements have their effect late, even if they have failed or were cancelled",
        "some statements have their effect after {amount:.2f} s",
        amounts=(0.2, 8.0),
        amount_is="seconds until the effect",
    ),
    _database("read-only", "the database refuses all writes"),
    _database("full", "the database refuses all writes but deletions"),
    _database("restart", "the database restarts, and loses nothing", longest=0.6),
    _database(
        "restart-cut",
        "the database restarts, and some nodes cannot reach it afterwards",
        "the database restarts; {nodes} cut off from it",
        "side",
        shortest=0.5,
    ),
    _database(
        "failover",
        "a standby that lacks the end of the log replaces the database",
        "a standby that lags by {amount:.2f} s replaces the database",
        amounts=(0.1, 8.0),
        amount_is=_LAG,
        longest=0.6,
    ),
    _database(
        "failover-cut",
        "a standby that lacks the end of the log replaces the database, and some nodes cannot reach it",
        "a standby that lags by {amount:.2f} s replaces the database; {nodes} cut off from it",
        "side",
        amounts=(0.1, 8.0),
        amount_is=_LAG,
        shortest=0.5,
    ),
    Kind(
        LATE_EXPIRY,
        "expiry",
        "a node returns to the database while its expiry is under way; not part of `all`",
        "{nodes} refused by the database, and back before the others' writes arrive; then it cannot read",
        shortest=2.7,
        longest=3.2,
        min_nodes=2,
        in_all=False,
    ),
)


def _damage(name: str, what: str) -> Kind:
    doc = f"a minority of the nodes is killed, and {what} on each; the others repair them"
    says = f"{{nodes}} killed, and {what}"
    return Kind(
        f"rot-{name}",
        "rot",
        doc,
        says,
        "minority",
        0.2,
        0.6,
        3,
        (0.0, 1.0),
        "which file and where, from 0 to 1",
    )


_REAL = (
    Kind(
        "link-loss",
        "link",
        "the links of a node lose packets",
        "the links of {nodes} lose {amount:.0%} of the packets",
        amounts=(0.05, 0.5),
        amount_is="the share of the packets",
        min_nodes=2,
    ),
    _damage("flip", "a bit of a file is flipped"),
    _damage("cut", "a file is cut short"),
    _damage("lose", "a file is lost"),
    _damage("tail", "garbage is appended to the log"),
)

KINDS: dict[str, Kind] = {
    kind.name: kind for kind in (*_PARTITIONS, *_LINKS, *_PROCESSES, *_CLOCKS, *_DISKS, *_OTHERS)
}
"""The kinds of the simulation by name, in display order."""

GROUPS: tuple[str, ...] = tuple(dict.fromkeys(kind.group for kind in KINDS.values()))
"""The groups, in display order. No kind has the name of a group."""

SIM_KINDS: dict[str, Kind] = KINDS | {kind.name: kind for kind in _DATABASE}
"""`KINDS`, with those that need the store "sql"."""

ALL_KINDS: dict[str, Kind] = {
    kind.name: kind
    for group in dict.fromkeys([*GROUPS, *(kind.group for kind in (*_REAL, *_DATABASE))])
    for kind in (*SIM_KINDS.values(), *_REAL)
    if kind.group == group
}
"""The same, with those that only real runs have."""


def kind_of(name: str) -> Kind:
    """Return the kind with this name. Raises `PlanError`."""
    kind = ALL_KINDS.get(name)
    if kind is None:
        raise PlanError(f"there is no kind of fault {name!r}, only {', '.join(ALL_KINDS)}")
    return kind


def without_leader(name: str) -> str:
    """Return the kind as which a fault is recorded if it has not hit the leader, such as "kill-one" for "kill-leader"."""
    plain = name.removesuffix("-leader")
    return plain if plain in ALL_KINDS else f"{plain}-one"


def select(words: str | Iterable[str], among: Mapping[str, Kind] = KINDS) -> tuple[str, ...]:
    """Return the kinds that `words` select: `all`, groups or kinds. A word with a leading `-` removes its kinds.

    A string is split at its commas. Words apply from left to right. If the first one removes kinds, it removes them
    from all. Raises `PlanError` for an unknown word, or if nothing is left.
    """
    parts = [word.strip() for word in (words.split(",") if isinstance(words, str) else words)]
    chosen: set[str] = set(_named("all", among)) if parts and parts[0].startswith("-") else set()
    for part in parts:
        named = _named(part.removeprefix("-"), among)
        chosen = chosen.difference(named) if part.startswith("-") else chosen.union(named)
    if not chosen:
        raise PlanError(f"{','.join(parts)!r} selects no kind of fault")
    return tuple(name for name in among if name in chosen)


def _named(word: str, among: Mapping[str, Kind]) -> Sequence[str]:
    if word == "all":
        return [kind.name for kind in among.values() if kind.in_all]
    if named := [kind.name for kind in among.values() if word in (kind.group, kind.name)]:
        return named
    if any(word in (kind.group, kind.name) for kind in _DATABASE):
        raise PlanError(f"the fault {word!r} needs the store in a database: use --store sql, or store='sql'")
    if any(word in (kind.group, kind.name) for kind in ALL_KINDS.values()):
        raise PlanError(f"the simulation has no fault {word!r}: use `quorate jepsen run`")
    groups = dict.fromkeys(kind.group for kind in among.values())
    raise PlanError(
        f"{word!r} is neither a kind nor a group of faults: use all, {', '.join(groups)}, or one of "
        f"{', '.join(among)}"
    )
