"""Transfers between wallets: the sum stays, and each transfer has all of its effects once, or none.

The history has pairs of f `pay` and `close`, whose key is a wallet. Their values have a unique "id". A payment also has "to", "cents"
and a "fate", one of `FATES`. A `Statement` is the state of one life of a wallet, which ends when the wallet closes:

    {"wallet": "a", "closed_s": None, "version": 2, "cents": -5, "stamps": 1, "totals": {"entries": 1, "stamps": 1},
     "journal": [{"kind": "debit", "id": 7, "cents": -5, "version": 2, "stamp": 7, "confirmed": False}]}

The kinds of entries are debit, credit, refund, reminder and close. Only version 2 of the model writes stamps, and a statement has
them only if its own "version" is 2. The result of a pair of f `read` is a statement too.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import inf
from typing import Any

from quorate.jepsen_like.history import History, Pair
from quorate.jepsen_like.verdict import Verdict, judge

Statement = Mapping[str, Any]

FATES: Mapping[str, Sequence[str]] = {
    "accepted": ("credit",),
    "sender refuses": (),
    "sender fails": (),
    "receiver refuses": ("refund",),
    "receiver refuses at first": ("credit", "refund"),  # it may come late, or the refusal may be lost
    "receiver fails at first": ("credit",),
}
"""How a payment may end. If there is no way, it must have no effect."""


@dataclass(frozen=True, slots=True)
class _Effect:
    """An entry of a journal. `place` orders those of one wallet, over all its lives."""

    kind: str
    place: int
    entry: Mapping[str, Any]
    life: Statement


def check_transfers(history: History, statements: Sequence[Statement], name: str = "transfers") -> Verdict:
    """Check the statements of all lives of all wallets, from a time at which nothing should be under way."""
    effects, operations = _effects(statements), _operations(history)
    problems = [
        f"{id_} has an effect, but no client has asked for it" for id_ in effects if id_ not in operations
    ]
    for id_, pair in operations.items():
        what = f"{pair.invoked.key}: {pair.invoked.f} {id_} (entry {pair.invoked.index})"
        problems += (f"{what} {text}" for text in _wrong_effects(pair, effects.get(id_, [])))
    problems += _overtakings(effects)
    if total := sum(one["cents"] for one in statements):
        problems.append(f"the sum of all wallets has changed by {total:+,} cents")
    reads = _reads(history)
    for statement in (*statements, *reads):
        problems += (f"{statement['wallet']}: {text}" for text in _contradictions(statement))
    problems += _lost_reads(reads, statements)
    summary = f"{len(effects):,} of {len(operations):,} operations took effect, in {len(statements):,} lives of wallets"
    return judge(name, dict.fromkeys(problems), len(effects), summary)


def check_variety(history: History, statements: Sequence[Statement]) -> Verdict:
    """Valid if each thing has happened that `check_transfers` is meant to judge, and else unknown. Notes of f `idle` show idle stops."""
    effects, operations = _effects(statements), _operations(history)
    kinds = Counter(one.kind for some in effects.values() for one in some)
    credited = [(_of(some, "debit"), _of(some, "credit")) for some in effects.values()]
    ways = {(out[0].life["wallet"], in_[0].life["wallet"]) for out, in_ in credited if out and in_}
    deploys = Counter(
        (first["version"], then["version"])
        for one in statements
        if one["version"] == 2
        for first, then in pairwise(one["journal"])
    )
    raised = Counter(op.value for op in history.notes("raised"))
    counts = {
        "credits": kinds["credit"],
        "pairs that paid each other": sum(a < b and (b, a) in ways for a, b in ways),
        "refunds": kinds["refund"],
        "reminders": kinds["reminder"],
        "retirements": kinds["close"],
        "refusals by senders": raised["sender refuses"],
        "errors of senders": raised["sender fails"],
        "errors of receivers": raised["receiver fails at first"],
        "idle stops": len(history.notes("idle")),
        "upgrades": deploys[1, 2],
        "rollbacks": deploys[2, 1],
    }
    summary = ", ".join(f"{count:,} {what}" for what, count in counts.items())
    doubts = [f"the run had no {what}" for what, count in counts.items() if not count]
    return judge("variety", [], len(operations), summary, doubts=doubts)


def _operations(history: History) -> dict[int, Pair]:
    return {pair.invoked.value["id"]: pair for pair in history.pairs() if pair.invoked.f in ("pay", "close")}


def _reads(history: History) -> list[Statement]:
    return [op.value for op in history if op.f == "read" and op.type == "ok"]


def _effects(statements: Sequence[Statement]) -> dict[int, list[_Effect]]:
    """Return the effects by the id of their operation."""
    lives = sorted(statements, key=lambda one: inf if one["closed_s"] is None else one["closed_s"])
    found: defaultdict[int, list[_Effect]] = defaultdict(list)
    for place, (life, entry) in enumerate((one, row) for one in lives for row in one["journal"]):
        found[entry["id"]].append(_Effect(entry["kind"], place, entry, life))
    return dict(found)


def _of(effects: Sequence[_Effect], *kinds: str) -> list[_Effect]:
    return [one for one in effects if one.kind in kinds]


def _wrong_effects(pair: Pair, effects: Sequence[_Effect]) -> Iterator[str]:
    asked, kinds = pair.invoked.value, sorted(one.kind for one in effects if one.kind != "reminder")
    has = ", ".join(one.kind for one in effects)
    if not effects:
        if pair.outcome == "ok":
            yield "was acknowledged, but has no effect"
    elif pair.outcome == "fail" or not FATES[asked["fate"]]:
        yield f"has failed, but has effects: {has}"
    elif pair.invoked.f == "close":
        if kinds != ["close"] or effects[0].life["closed_s"] is None:
            yield f"must end exactly one life, but has: {has}"
    elif kinds not in [sorted(["debit", end]) for end in FATES[asked["fate"]]]:
        yield f"needs one debit and one {' or '.join(FATES[asked['fate']])}, but has: {has}"
    else:
        for one in _of(effects, "debit", "credit", "refund"):
            wallet = asked["to"] if one.kind == "credit" else pair.invoked.key
            cents = -asked["cents"] if one.kind == "debit" else asked["cents"]
            if (one.life["wallet"], one.entry["cents"]) != (wallet, cents):
                yield f"has a {one.kind} of {one.entry['cents']} in {one.life['wallet']}, not of {cents} in {wallet}"
        yield from _wrong_reminders(effects, was_set=asked["remind_s"] is not None)


def _wrong_reminders(effects: Sequence[_Effect], *, was_set: bool) -> Iterator[str]:
    """A reminder confirms its debit once, unless a refund has cancelled it, or the wallet has retired."""
    (debit,), reminders, refunds = _of(effects, "debit"), _of(effects, "reminder"), _of(effects, "refund")
    if len(reminders) > was_set:
        yield f"has {len(reminders)} effects of a reminder"
    elif not reminders:
        if was_set and not refunds and debit.life["closed_s"] is None:
            yield "has a reminder that has not run"
    elif reminders[0].life is not debit.life:
        yield "has a reminder that has outlived its wallet"
    elif refunds and refunds[0].place < reminders[0].place:
        yield "has a reminder that ran after it was cancelled"
    elif not debit.entry["confirmed"]:
        yield "has lost the change that its reminder made to a row"


def _overtakings(effects: Mapping[int, Sequence[_Effect]]) -> Iterator[str]:
    ways: defaultdict[tuple[str, str], list[tuple[int, int, int]]] = defaultdict(list)
    for id_, some in effects.items():
        for debit, credit in zip(_of(some, "debit"), _of(some, "credit"), strict=False):
            ways[debit.life["wallet"], credit.life["wallet"]].append((debit.place, credit.place, id_))
    for (sender, receiver), sent in ways.items():
        for (_, first_place, first), (_, later_place, later) in pairwise(sorted(sent)):
            if later_place < first_place:
                yield f"{sender} paid {first} before {later}, but {receiver} was credited in the other order"


def _contradictions(statement: Statement) -> Iterator[str]:
    """Each message changes the journal and the fields together."""
    journal, totals = statement["journal"], statement["totals"]
    fields = {
        "cents": (statement["cents"], sum(entry["cents"] for entry in journal)),
        "totals.entries": (totals["entries"], len(journal)),
    }
    if statement["version"] == 2:
        stamped = {place: entry for place, entry in enumerate(journal) if entry["version"] == 2}
        fields["stamps"] = statement.get("stamps", 0), len(stamped)
        fields["totals.stamps"] = totals.get("stamps", 0), len(stamped)
        fields |= {f"journal[{place}].stamp": (one.get("stamp"), one["id"]) for place, one in stamped.items()}
    for field, (found, expected) in fields.items():
        if found != expected:
            yield f"the field {field} is {found}, but its journal says {expected}"


def _lost_reads(reads: Sequence[Statement], statements: Sequence[Statement]) -> Iterator[str]:
    def entries(statement: Statement) -> list[tuple[str, int]]:
        return [(entry["kind"], entry["id"]) for entry in statement["journal"]]

    lives = {(one["wallet"], *entries(one)[:1]): entries(one) for one in statements}
    for read in reads:
        seen = entries(read)
        if lives.get((read["wallet"], *seen[:1]), [])[: len(seen)] != seen:
            yield f"{read['wallet']}: a client has read a journal up to {seen[-1]}, which was not kept"
