"""Keeps what an upgrade has replaced until the state next changes, so that the earlier class can still start after a rollback.

    \\0former1    a digest of the upgraded state, the earlier version, and what the changed parts were

The upgrade itself is saved, because it may have drawn a random value, and the next deploy may lack its code. The earlier class takes it
back in memory, and saves that with its first change. Release 0.4.0 changes a state without deleting the part, which the digest shows.
"""

from hashlib import blake2b
from typing import Any

from quorate.core import pack, slices, unpack
from quorate.core.scheduling.output_gate import OUTPUT_GATE
from quorate.registry.transactions.journal import Journal
from quorate.registry.transactions.parts import AT_ONCE, BESIDE_STATE, FORMER, Parts
from quorate.registry.transactions.transaction_machine import PART_BYTES

LIMIT_BYTES = 256 * 1024  # of the changed parts, before and after


class Outputs:
    """An `OutputGate` that notes whether `upgrade` sends anything, and otherwise acts as the present one."""

    def __init__(self) -> None:
        self.gate, self.seen = OUTPUT_GATE.get(), False

    def holds(self, to: object, send: Any, args: Any, kwargs: Any) -> bool:
        self.seen = True
        return self.gate is not None and self.gate.holds(to, send, args, kwargs)

    def calling(self, to: object, method: object, args: Any, kwargs: Any) -> Any:
        return (args, kwargs) if self.gate is None else self.gate.calling(to, method, args, kwargs)


async def keep(journal: Journal, version: int) -> None:
    """Call this after an upgrade from `version`, in its transaction. One that has set a reminder or used the outbox is final."""
    work, room_bytes = journal.machine.work_of(journal.current() or journal.machine.background), LIMIT_BYTES
    for part, data in work.before.items():
        room_bytes -= PART_BYTES + len(part) + len(data or b"") + len(work.after[part] or b"")
        if room_bytes < 0:
            journal.host.warn("has an upgrade of over 256 KiB, which only an import can roll back [advice]")
        if room_bytes < 0 or part.startswith(BESIDE_STATE):
            return
    journal.change(
        FORMER, pack([await _digest(journal.parts), version, list(map(list, work.before.items()))])
    )
    journal.machine.defer({FORMER: None})


async def load(journal: Journal, own_version: int, *, upgrades: bool) -> None:
    """Take back the upgrade of a later class, if that is possible. A class that no longer `upgrades` deletes the replaced values."""
    digest, version, before = unpack(journal.parts.get(FORMER) or b"")
    journal.machine.defer({FORMER: None})
    if own_version < (journal.parts.version() or 0):
        if version <= own_version and digest == await _digest(journal.parts):
            journal.machine.defer(dict(before))
    elif not upgrades and any(part[0] and data for part, data in before):
        journal.change_apart(FORMER, None)


async def _digest(parts: Parts) -> bytes:
    total = 0  # the stores order parts in different ways
    for name, rows in [(None, parts.values), *parts.tables.items(), *parts.own_tables.items()]:
        async for some in slices(list(rows), AT_ONCE):
            for key in some:
                if not (part := key if name is None else b"%s\0%s" % (name, key)).startswith(BESIDE_STATE):
                    total ^= int.from_bytes(blake2b(pack([part, rows.get(key)]), digest_size=16).digest())
    return total.to_bytes(16)
