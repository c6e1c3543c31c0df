"""Applies committed entries to the state machine, a slice per turn of the loop, and takes snapshots of the machine.

A node that starts with a long log, or was far behind, may have to apply entries for seconds. It must respond meanwhile.
The same holds while the keys of an ended session are removed: if an entry ends a session with many keys, slices of
their removal follow it, and the next entry waits until they are done.

The applier owns the state machine of this node. Every entry is applied exactly once, in order.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from io import BytesIO

import crc32c

from quorate.consensus.raft import CONFIGURATION_MARK, Configuration, EntryBatch, Snapshot, SnapshotMeta
from quorate.consensus.state.machine import Outcome, StoreMachine
from quorate.consensus.store import Event
from quorate.core import SLICE_S, URGENT, Clock, fair_share, record
from quorate.core.host.collector import COLLECTOR

APPLY_SLICE = 500  # entries applied, or keys changed, in one turn of the loop, if its time allows
JOINED_BYTES = 16 * 1024  # of a part of a snapshot, from which it has a turn of its own


@record(frozen=True, slots=True)
class Applied:
    """One entry and what it did."""

    index: int
    term: int
    command: bytes
    outcome: Outcome


class Applier:
    """Works for one replica.

    It calls `applied` with every slice of entries, `swept` with the events of an ended session that did not fit into
    its entry, and `failed` with an error, after which nothing is applied.
    """

    def __init__(
        self,
        clock: Clock,
        machine: StoreMachine,
        applied: Callable[[Sequence[Applied]], None],
        swept: Callable[[Sequence[Event]], None],
        failed: Callable[[Exception], None],
    ) -> None:
        self._clock = clock
        self.machine = machine
        self.term = 0  # of the last entry applied since the start; 0 before that
        self._applied = applied
        self._swept = swept
        self._failed = failed
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[tuple[int, int, Sequence[bytes]]] = deque()  # first index, term, commands
        self._scheduled = False
        self._stopped = False

    def take(self, batch: EntryBatch, *, immediately: bool = False) -> None:
        """Apply these entries in later turns of the loop. They are committed, and next in order.

        With `immediately`, the first slice is applied before this returns, unless earlier entries wait. So a lone entry
        needs no turn of its own. Use that only from a callback of the loop, at most once per turn.
        """
        index, position = batch.first_index, 0
        for run in batch.runs:
            self._waiting.append((index, run.term, batch.data[position : position + run.count]))
            index += run.count
            position += run.count
        if immediately and not self._scheduled:
            Context().run(self._turn, None)
        else:
            self._soon()

    def push(self) -> None:
        """Apply one slice of what waits now. For a callback of the loop."""
        if self._waiting and self._scheduled and not self._stopped:
            try:
                self._slice(APPLY_SLICE, self._clock.monotonic() + SLICE_S)
            except Exception as error:  # noqa: BLE001 -- as in `_turn`
                self._stopped = True
                self._failed(error)

    async def finish(self) -> None:
        """Return when nothing is waiting to be applied."""
        while not self._stopped and (self._waiting or self.machine.sweeping):
            self._slice(APPLY_SLICE, self._clock.monotonic() + URGENT * SLICE_S)
            await asyncio.sleep(0)

    def replace(self, machine: StoreMachine, term: int) -> None:
        """Continue with the state of a snapshot, whose last entry is of this term."""
        assert not self._waiting, "entries before the snapshot were left out"
        self.machine, self.term = machine, term

    def stop(self) -> None:
        """Apply nothing more."""
        self._stopped = True

    async def snapshot(self, configuration: Configuration) -> Snapshot:
        """Take a snapshot of the current state. What is applied while it is being encoded does not affect it."""
        index, term = self.machine.applied_index, self.term
        parts, checksum = list[bytes](), 0
        for part in self.machine.capture().chunks():
            parts.append(part)
            checksum = crc32c.crc32c(part, checksum)
            await asyncio.sleep(0)
        data = await _joined(parts)
        return Snapshot(SnapshotMeta(index, term, configuration, checksum, len(data)), data)

    def _soon(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._turn, self._clock.monotonic(), context=Context())

    def _turn(self, since: float | None) -> None:
        """Apply for the time of one slice. It is longer if this turn was scheduled long ago, at `since`."""
        now = self._clock.monotonic()
        share = 1.0 if since is None else fair_share(now - since, urgency=URGENT)
        room, ends_at = int(APPLY_SLICE * share), now + SLICE_S * share
        self._scheduled = True  # entries that a callback passes in meanwhile only join those that wait
        try:
            while not self._stopped and (self._waiting or self.machine.sweeping):
                if room <= 0 or self._clock.monotonic() > ends_at:
                    break
                room -= self._slice(room, ends_at)
        except Exception as error:  # noqa: BLE001 -- a machine interrupted in the middle of an entry is unusable
            self._stopped = True
            self._failed(error)
        finally:
            self._scheduled = False
        if not self._stopped and (self._waiting or self.machine.sweeping):
            self._soon()

    def _slice(self, most: int, ends_at: float) -> int:
        """Remove keys of an ended session, or else apply the next entries of one term. Returns the number of changes.

        Stops after about `most` changes, or at `ends_at`. An entry without changes counts as one.
        """
        machine = self.machine
        if machine.sweeping:
            events = machine.sweep(min(most, APPLY_SLICE))  # it does not look at the clock
            self._swept(events)
            return len(events)
        index, term, commands = self._waiting.popleft()
        applied: list[Applied] = []
        changes = 0
        for command in commands:
            if command[:1] == CONFIGURATION_MARK:
                command = b""  # for Raft only: no effect on the machine, like a new leader's first entry
            outcome = machine.apply(index, command)
            applied.append(Applied(index, term, command, outcome))
            index += 1
            changes += len(outcome.events) or 1
            if changes >= most or machine.sweeping or self._clock.monotonic() > ends_at:
                break
        if len(applied) < len(commands):
            self._waiting.appendleft((index, term, commands[len(applied) :]))
        self.term = term
        self._applied(applied)
        return changes


async def _joined(parts: list[bytes]) -> bytes:
    """`b"".join`, a large part in each turn of the loop. A `BytesIO` that alone has its bytes neither copies them at first nor at last."""
    whole = BytesIO(bytes(sum(map(len, parts))))
    for part in parts:
        whole.write(part)
        if len(part) >= JOINED_BYTES:
            await asyncio.sleep(0)
    return whole.getvalue()


async def restore(machine: StoreMachine, data: bytes) -> None:
    """`StoreMachine.restore`, without a long turn of the loop."""
    loaded = 0
    with COLLECTOR.loading(lambda: loaded):
        for keys in machine.restoring(data):
            loaded = keys
            await asyncio.sleep(0)


async def machine_of(snapshot: Snapshot) -> StoreMachine:
    """The state machine as of a snapshot. Raises `ValueError` if the snapshot is invalid."""
    machine = StoreMachine()
    await restore(machine, snapshot.data)
    if machine.applied_index != snapshot.meta.index:
        raise ValueError(f"it holds the state at entry {machine.applied_index}")
    return machine
