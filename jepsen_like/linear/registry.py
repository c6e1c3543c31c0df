"""The model of a registry of names: a name has at most one owner, and its fences only increase.

    register    invoked with {"owner"}; ok {"owner", "fence"}; fail {"error": "taken", "owner", "fence"} has seen that
                owner (a read); any other fail did not happen
    unregister  {"owner", "fence"}, where fence null means any; ok: it was released ({"released": false}: it did not
                belong to this owner); without a reply it may still happen later
    release     {"owner", "fence"}, by an operator; ok "released": that claim is over now, by this call or otherwise;
                ok "gone": it was over before
    whereis     ok null or {"owner", "fence"}
    expire      no key, {"holder": "n1#3"[, "fences_below": n]}: from its invocation on, the names of the holder's owners
                (with fences below n) may be released, each on its own, any number of times; `ok`: this has happened, and
                does not happen again. The part of an owner's name before ":" is its holder

A registration is legal if the name is free and its fence is higher than all that were seen for the name, or if the owner
already has the name under the same fence. A registration without a reply may have happened under an unknown fence (see
`Tenure`).

A registration that was invoked with a "wait_s" above 0, or has failed with {"error": "cancelled"}, is *tentative*: its owner may
get and lose the free name under fences that the call never returned. Nothing else frees a name, not even a replacement. The owner
that it replaces has to invoke an unregister.

`singletons.py` has the operations on the names of singletons.
"""

from collections.abc import Callable
from typing import Any

from quorate.jepsen_like.history import Op, Pair

from .models import (
    UNTOUCHED,
    Effect,
    Model,
    Refusal,
    Rules,
    State,
    Tenure,
    freed_after,
    held_by,
    malformed,
    value_of,
)
from .singletons import SINGLETON_FUNCTIONS, singleton_effect

FUNCTIONS = frozenset({"register", "unregister", "release", "whereis", "expire"}) | SINGLETON_FUNCTIONS


def registry() -> Model:
    """Names are free at first. Fences are numbers from 0 on."""
    return Model(
        "registry", "the name", UNTOUCHED, FUNCTIONS, _effect, str, frozenset({"expire"}), _unreturned
    )


def _effect(pair: Pair, rules: Rules) -> Effect | None:
    if pair.invoked.f in SINGLETON_FUNCTIONS:
        return singleton_effect(pair)
    match pair.invoked.f:
        case "register":
            return _register(pair)
        case "unregister":
            return _unregister(pair)
        case "release":
            return _release(pair)
        case "whereis":
            if pair.outcome != "ok" or pair.completed is None:
                return None
            return _free() if pair.completed.value is None else _owned(*_claim(pair.completed), "whereis")
    return None if pair.outcome == "fail" else _expire(pair.invoked)


def _register(pair: Pair) -> Effect | None:
    if pair.outcome == "fail" and pair.completed is not None:
        match pair.completed.value:
            case {"error": "taken"}:
                return _owned(*_claim(pair.completed), "register found it taken by")
        return None
    asked, _ = _claim(pair.invoked)
    if pair.outcome != "ok" and _is_tentative(pair):
        return None  # see `_unreturned`
    owner, fence = asked, None
    if pair.outcome == "ok" and pair.completed is not None:
        owner, fence = _claim(pair.completed)
        if owner != asked or fence is None:
            raise malformed(pair.completed, f"owner {asked!r} and a fence")

    def step(tenure: Tenure) -> State:
        return tenure.taken(owner, fence) if tenure.owner is None else tenure.seen(owner, fence)

    return Effect(
        ("register", owner, fence),
        step,
        f"register for {owner}" + ("" if fence is None else f" with fence {fence}"),
        eager=True,
        losable=True,
        leaves=held_by(owner, fence),
    )


def _is_tentative(pair: Pair) -> bool:
    match pair.invoked.f, pair.invoked.value, value_of(pair):
        case "register", _, {"error": "cancelled"}:
            return True
        case "register", {"wait_s": wait_s}, _:
            return bool(wait_s)
    return False


def _unreturned(pairs: list[Pair]) -> list[tuple[Op, Effect]]:
    """Return the tenures of tentative registrations. One that no operation has seen explains nothing, and is left out."""
    seen: dict[tuple[str | None, str], set[int]] = {}
    returned: set[tuple[str | None, int]] = set()
    for pair in pairs:
        op = pair.invoked
        match op.value if op.f in ("unregister", "release") else value_of(pair):
            case {"fence": int(fence)} if op.f == "register" and pair.outcome == "ok":
                returned.add((op.key, fence))
            case {"owner": str(owner), "fence": int(fence)}:
                seen.setdefault((op.key, owner), set()).add(fence)
    found: list[tuple[Op, Effect]] = []
    for op in (pair.invoked for pair in pairs if _is_tentative(pair)):
        owner, _ = _claim(op)
        if fences := sorted(one for one in seen.get((op.key, owner), ()) if (op.key, one) not in returned):
            found.append((op, _for_a_moment(owner, fences)))
    return found


def _for_a_moment(owner: str, fences: list[int]) -> Effect:
    def step(tenure: Tenure) -> State:
        if tenure.owner is None:
            return next((tenure.taken(owner, fence) for fence in fences if fence > tenure.highest), tenure)
        return tenure.freed() if tenure.owner == owner and tenure.fence in fences else tenure

    return Effect(("tentative", owner), step, f"{owner} has it for a moment", repeats=True)


def _unregister(pair: Pair) -> Effect | None:
    owner, fence = _claim(pair.invoked)
    if pair.outcome == "fail":
        return None
    under = "" if fence is None else f" with fence {fence}"
    if pair.outcome == "ok" and pair.completed is not None:
        match pair.completed.value:
            case {"released": False}:
                return Effect(
                    ("not owned", owner, fence),
                    lambda tenure: (
                        Refusal.NOW if tenure.owner == owner and fence in (None, tenure.fence) else tenure
                    ),
                    f"unregister for {owner}{under} released nothing",
                    eager=True,
                    reads=True,
                )

    def step(tenure: Tenure) -> State:
        seen = tenure.seen(owner, fence)
        return seen if isinstance(seen, Refusal) else seen.freed()

    return Effect(
        ("unregister", owner, fence),
        step,
        f"unregister for {owner}{under}",
        frees=True,
        losable=True,
        leaves=freed_after(fence),
    )


def _release(pair: Pair) -> Effect | None:
    owner, fence = _claim(pair.invoked)
    if pair.outcome == "fail":
        return None
    was_gone = value_of(pair) == "gone"

    def step(tenure: Tenure) -> State:
        if isinstance(seen := tenure.seen(owner, fence), Refusal):
            return tenure
        return Refusal.NOW if was_gone else seen.freed()

    text = f"release of {owner} with fence {fence}" + " found it gone" * was_gone
    return Effect(text, step, text, eager=was_gone, reads=was_gone, frees=not was_gone)


def _owned(owner: str, fence: int | None, verb: str) -> Effect:
    under = "" if fence is None else f" with fence {fence}"
    return Effect(
        ("owned", owner, fence),
        lambda tenure: tenure.seen(owner, fence),
        f"{verb} {owner}{under}",
        eager=True,
        reads=True,
        losable=True,
        leaves=held_by(owner, fence),
    )


def _free() -> Effect:
    return Effect(
        "free",
        lambda tenure: tenure if tenure.owner is None else Refusal.NOW,
        "whereis nobody",
        eager=True,
        reads=True,
    )


def _expire(op: Op) -> Effect:
    match op.value:
        case {"holder": str(holder), **rest} if not rest.keys() - {"fences_below"}:
            below = rest.get("fences_below")
        case _:
            raise malformed(op, '{"holder": text[, "fences_below": number]}')
    if below is not None and not isinstance(below, int):
        raise malformed(op, '{"holder": text[, "fences_below": number]}')
    prefix = f"{holder}:"

    def step(tenure: Tenure) -> State:
        if tenure.owner is None or not tenure.owner.startswith(prefix):
            return tenure
        return tenure.freed() if below is None or tenure.highest < below else tenure

    return Effect(
        ("expire", holder, below),
        step,
        f"the session of {holder} ended" + ("" if below is None else f" (fences below {below})"),
        frees=True,
        repeats=True,
        concerns=_registers_for(prefix),
        bounded=below is not None,
    )


def _registers_for(prefix: str) -> Callable[[Any], bool]:
    def concerns(name: Any) -> bool:
        match name:
            case ("register", str(owner), _):
                return owner.startswith(prefix)
        return False

    return concerns


def _claim(op: Op) -> tuple[str, int | None]:
    match op.value:
        case {"owner": str(owner), **rest}:
            fence = rest.get("fence")
            if fence is None or (isinstance(fence, int) and not isinstance(fence, bool)):
                return owner, fence
    raise malformed(op, '{"owner": text, "fence": number or null}')
