"""Observes who owns the singletons of a simulation, for its report. It only reads, so the run stays the same."""

from dataclasses import replace

from quorate.jepsen_like.record import OwnerRecord
from quorate.jepsen_like.simulation import Simulation
from quorate.registry import SingletonStatus

NAMES_LIMIT = 24  # the first ones, in the order of their names


class Owners:
    """An ownership begins when its node reports it. It ends when that node no longer does, or a higher fence appears."""

    def __init__(self) -> None:
        self._by_name: dict[str, list[OwnerRecord]] = {}

    @property
    def records(self) -> tuple[OwnerRecord, ...]:
        return tuple(record for records in self._by_name.values() for record in records)

    def look(self, sim: Simulation) -> None:
        now_ns = round(sim.now * 1e9)
        reported: set[tuple[str, int]] = set()
        for node, status in statuses(sim):
            if status.owner != sim.full(node):
                continue
            key = status.name if isinstance(status.name, str) else repr(status.name)
            reported.add((key, status.fence))
            records = self._by_name.setdefault(key, [])
            if not records or records[-1].fence < status.fence:
                _end(records, now_ns)
                records.append(OwnerRecord(key, node, status.fence, now_ns, None))
        for key, records in self._by_name.items():
            if (key, records[-1].fence) not in reported:
                _end(records, now_ns)


def statuses(sim: Simulation) -> list[tuple[str, SingletonStatus]]:
    """Return what each ready node knows of the singletons."""
    ready = [name for name in sim.names if sim.ready(name)]
    return [(name, status) for name in ready for status in sim.node(name).singletons.status(NAMES_LIMIT)]


def _end(records: list[OwnerRecord], now_ns: int) -> None:
    if records and records[-1].until_ns is None:
        records[-1] = replace(records[-1], until_ns=now_ns)
