"""Keeps what an upgrade has replaced until the state next changes, so that the earlier class can still start after a rollback.

    \\0former1    for each upgrade: its time, a digest of its result, the earlier version, and what the changed parts were

A caller may have read what an upgrade has set, and an earlier class also starts while the only later node restarts. So the class has to
ask for a rollback. It names a time, because its nodes still run during the next deploy, and must leave that deploy's upgrades alone.

Both an upgrade and its rollback are saved. Reminders and the outbox count as state, because their arguments belong to a version.
A stored part may be older than the state's last change, which the digest shows. `kept_replies.py` lets the entries expire.
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from hashlib import blake2b
from typing import Any

from quorate.consensus import VALUE_LIMIT_BYTES
from quorate.core import DecodeError, pack, slices, unpack
from quorate.core.scheduling.output_gate import OUTPUT_GATE
from quorate.durable.stores.remains import MAIL
from quorate.durable.transactions.journal import Journal
from quorate.durable.transactions.parts import AT_ONCE, BOOKKEEPING, FORMER, REMINDERS, Changes, Parts
from quorate.durable.transactions.transaction_machine import PART_BYTES
from quorate.registry.objects.versions import rollback_time

LIMIT_BYTES = 256 * 1024  # of the changed parts, before and after
AHEAD_S = 600.0  # by which the operator's clock may be ahead of the node's


class Outputs:
    """An `OutputGate` that notes whether `upgrade` sends anything, and otherwise acts as the present one."""

    def __init__(self) -> None:
        self.gate, self.seen = OUTPUT_GATE.get(), False

    def holds(self, to: object, send: Any, args: Any, kwargs: Any) -> bool:
        self.seen = True
        return self.gate is not None and self.gate.holds(to, send, args, kwargs)

    def calling(self, to: object, method: object, args: Any, kwargs: Any) -> Any:
        return (args, kwargs) if self.gate is None else self.gate.calling(to, method, args, kwargs)


async def keep(journal: Journal, version: int, reminders: Mapping[bytes, bytes]) -> None:
    """Call this after an upgrade from `version`, in its transaction. `reminders` are the rows from before it."""
    work = journal.machine.work_of(journal.current() or journal.machine.background)
    digest, size_bytes = await _measure(journal.parts, reminders)
    earlier, room_bytes = journal.parts.get(FORMER) or pack([]), LIMIT_BYTES
    if journal.owned.is_in_coordination_store():  # where all parts may share a record
        room_bytes = min(room_bytes, VALUE_LIMIT_BYTES - size_bytes - 4 * PART_BYTES)
    for part, data in work.before.items():
        room_bytes -= PART_BYTES + len(part) + len(data or b"") + len(work.after[part] or b"")
        if room_bytes < len(earlier):
            journal.host.warn("has no room for its earlier values, so only an import can roll back [advice]")
        if room_bytes < len(earlier) or part.startswith((MAIL, REMINDERS)):
            return
    step = [journal.clock.wall(), digest, version, list(map(list, work.before.items()))]
    journal.machine.reversible = work.after.copy()
    journal.change(FORMER, pack([*unpack(earlier), step]))


async def load(
    journal: Journal, kind: Any, reminders: Mapping[bytes, bytes], *, has_later_node: bool
) -> None:
    """For a state of another version than the class `kind`: take back the upgrades of later classes, if that is possible.

    Raises `DecodeError` if only the request for that is missing.
    """
    parts = journal.parts
    steps = unpack(parts.get(FORMER) or b"")
    upgraded_at, digest, _, _ = steps[-1]
    if digest != (await _measure(parts, reminders))[0]:
        await journal.save_apart(journal.machine.end_way_back())
        return
    version = stored = parts.version() or 0
    if has_later_node or not steps[0][2] <= kind.state_version < stored:
        return
    _require_request(kind, stored, upgraded_at, journal.clock.wall())
    changes = Changes()
    while version > kind.state_version:
        _, _, version, before = steps.pop()
        changes.update(before)
    journal.machine.reversible = changes.copy() if steps else {}
    journal.host.warn(
        f"rolls its state back from version {stored} to {version}, which drops what upgrade has set"
    )
    await journal.save_apart(changes | {FORMER: pack(steps)})


def _require_request(kind: Any, stored: int, upgraded_at: float, now: float) -> None:
    latest = max(upgraded_at, now)
    line = f'roll_back_before = "{datetime.fromtimestamp(latest + 1, UTC):%Y-%m-%dT%H:%M:%SZ}"'
    if rollback_time(kind) > latest + AHEAD_S:
        raise DecodeError(
            f"{kind.__qualname__}.roll_back_before is in the future, so it would undo later deploys too. Nothing was undone. Set {line}"
        )
    if upgraded_at >= rollback_time(kind):
        raise DecodeError(
            f"the state has version {stored}, but {kind.__qualname__}.state_version is {kind.state_version} on this node; deploy the later version. "
            f"To undo the upgrade instead, although callers may have read its values, set {line} in the class"
        )


async def _measure(parts: Parts, reminders: Mapping[bytes, bytes]) -> tuple[bytes, int]:
    """A digest that does not depend on the order of the parts, and their size in bytes."""
    total = size_bytes = 0
    for name, rows in [
        (None, parts.values),
        *{**parts.tables, **parts.own_tables, REMINDERS: reminders}.items(),
    ]:
        async for some in slices(list(rows), AT_ONCE):
            for key in some:
                part = key if name is None else b"%s\0%s" % (name, key)
                size_bytes += len(data := pack([part, rows.get(key)]))
                if not part.startswith(BOOKKEEPING):
                    total ^= int.from_bytes(blake2b(data, digest_size=16).digest())
    return total.to_bytes(16), size_bytes
