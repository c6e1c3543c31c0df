"""What the schedulers share: one of their processes owns a name, and records each run before it starts it.

The store keeps a `JobRecord` for each job, as for Quorate's own, so `quorate jobs` shows and steers them. The scheduler decides the
times. Only the owner of the name can write the time of the last run, and only a reset lowers it. So no run starts twice, and the next
owner knows which runs are due. A run is lost if its owner dies after the record, and is never repeated.

That time also has a key of its own, which is written together with the record. A store may have only that key.
"""

import asyncio
import logging
import shlex
import struct
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import NamedTuple
from weakref import WeakValueDictionary

from quorate.consensus import (
    Event,
    Get,
    KeyValue,
    NoQuorum,
    OutcomeUnknown,
    Overloaded,
    Put,
    created_at,
    unchanged,
)
from quorate.core import DecodeError, GenServer, sleep, slices, timeout
from quorate.node import Node
from quorate.registry import Claim, ClaimLost
from quorate.registry.records.job_records import (
    AHEAD_S,
    INTERRUPTED,
    STARTED,
    JobRecord,
    Outcome,
    Run,
    decode_jobs,
    encode_jobs,
    scheduled_key,
)
from quorate.registry.records.keys import NAMES, RUNS

log = logging.getLogger("quorate.integrations")

RETRY_S = 0.2
LOOK_S = 60.0  # between two comparisons of the records with the clock, which may have been set
AT_ONCE = 200  # records that are read in one turn of the loop
UNKNOWN = "?"  # the declaration of a run that has only its time in the store
_TIME = struct.Struct(">d")  # seconds since 1970
_TRANSIENT = (NoQuorum, OutcomeUnknown, Overloaded)


class Declaration(NamedTuple):
    """The times of a job. `text` is equal in all processes that have the same ones; `words` are for people."""

    text: str
    words: str

    def continues(self, record: JobRecord) -> bool:
        """Whether the job goes on from this record. Otherwise it begins with its next time."""
        return record.declared in (self.text, UNKNOWN) and not (record.restart or record.reset)


class Tenure:
    """One period in which this process owns the name. Use it on the event loop of the node.

    While the store does not reply, writes are tried again for as long as the claim is valid. `commanded` is called with a job whose
    record asks for `declare` or `begin_by_hand`.
    """

    def __init__(self, node: Node, claim: Claim) -> None:
        self.claim = claim
        self.commanded: Callable[[str], object] = lambda job: None
        self._node = node
        self._name = claim.key.removeprefix(NAMES)
        self._records: dict[str, tuple[JobRecord, int]] = {}  # with their revisions
        self._earlier: dict[str, float] = {}  # the times of the last runs that the records lack
        self._ahead: set[str] = set()  # the jobs whose records were reported
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def serve(self, take_over: Callable[["Tenure"], Awaitable[None]]) -> None:
        """Read the records, call `take_over`, and return when the claim is lost. Raises what `Store.range` raises."""
        watch = self._node.store.watch(scheduled_key(self._name, ""), self._changed)
        try:
            await self._load()
            await take_over(self)
            log.info(
                "this process owns %r with fence %d, and runs its jobs", self.claim.name, self.claim.fence
            )
            while True:
                self._report_the_future()
                with suppress(TimeoutError):
                    async with timeout(self._node.lowlevel.runtime.clock, LOOK_S):
                        return await self.claim.lost()
        finally:
            watch.cancel()

    def declared(self) -> list[str]:
        """The jobs that the last owner had, and those that this one has declared."""
        return [job for job in self._earlier | self._records if self.stored(job).declared]

    def stored(self, job: str) -> JobRecord:
        """The record of a job; an empty one if it is new."""
        record, _ = self._records.get(job, (JobRecord(), 0))
        if (last := self._earlier.get(job, 0.0)) > record.done:
            record = replace(record, declared=UNKNOWN, done=last, due=None, run=None)
        return replace(record, done=min(record.done, self._now())) if record.reset else record

    async def last_runs(self) -> dict[str, datetime]:
        """The time of the last recorded run of each job."""
        return {
            job: time_of(done) for job in self._earlier | self._records if (done := self.stored(job).done)
        }

    async def declare(
        self,
        job: str,
        seen: JobRecord,
        times: Declaration,
        due: datetime | None,
        since: datetime | None = None,
    ) -> None:
        """Record the times of a job, and its next one. The scheduler has carried out the commands in the record `seen`.

        The job will not run for a time up to `since`.
        """

        def change(record: JobRecord) -> JobRecord:
            if (run := record.run) is not None and run.runner != self.claim.fence:
                error = "its owner has ended before the result was recorded; it is not repeated"
                record = replace(record, run=None, last=Outcome(run.at, INTERRUPTED, error))
            return replace(
                record,
                declared=times.text,
                schedule=times.words,
                done=max(record.done, _seconds(since) or 0.0),
                due=_seconds(due),
                restart=record.restart and not seen.restart,
                reset=record.reset and not seen.reset,
            )

        if seen.run is not None and seen.run.runner != self.claim.fence:
            log.warning(
                "the run of the job %s for %s was interrupted, and is not repeated", job, time_of(seen.run.at)
            )
        await self._update(job, change)

    async def undeclare(self, job: str) -> None:
        """Record that the program does not have a job. The time of its last run stays, so that it is not repeated."""
        await self._update(
            job, lambda record: replace(record, declared="", due=None, run=None) if record.declared else None
        )

    async def record(
        self, job: str, at: datetime, due: datetime | None = None, *, ends: bool = False
    ) -> bool:
        """Record the run of a job for the time `at`, and its next time. Returns whether the caller may start it now.

        With `ends`, the caller will report the result to `ended`.
        """
        time, sent = at.timestamp(), False

        def change(record: JobRecord) -> JobRecord | None:
            nonlocal sent
            if sent and record.done == time:  # only the reply was lost
                return record
            if record.paused:
                return None
            if time_of(record.done) >= time_of(time):
                log.warning("the job %s is not run for %s: it has run for %s", job, at, time_of(record.done))
                return None
            sent = True
            return self._begun(replace(record, done=time, due=_seconds(due)), time, ends)

        if await self._update(job, change):
            return True
        if not self.claim.valid():
            log.warning(
                "the job %s is not run for %s here: this process no longer owns %r", job, at, self.claim.name
            )
        return False

    async def begin_by_hand(self, job: str, *, ends: bool = False) -> datetime | None:
        """If a command has asked for a run, and none is in progress, record one. Returns its time if the caller may start it now."""
        now, sent = self._now(), False

        def change(record: JobRecord) -> JobRecord | None:
            nonlocal sent
            if sent and record.by_hand == now:
                return record
            sent = record.asked and record.run is None
            return self._begun(replace(record, asked=False, by_hand=now), now, ends) if sent else None

        return time_of(now) if await self._update(job, change) else None

    async def ended(self, job: str, at: datetime, result: str | None, error: str | None = None) -> None:
        """Record the result of the run for the time `at`; None if it was not started after all."""
        now = self._now()

        def change(record: JobRecord) -> JobRecord:
            run = record.run if record.run and time_of(record.run.at) == time_of(at.timestamp()) else None
            last = Outcome(at.timestamp(), result, error, run and now - run.began) if result else record.last
            return replace(record, run=None if run else record.run, last=last)

        await self._update(job, change)

    def _now(self) -> float:
        return self._node.lowlevel.runtime.clock.wall()

    def _begun(self, record: JobRecord, at: float, ends: bool) -> JobRecord:
        """Of runs that overlap, the record has the first."""
        if not ends:
            return replace(record, last=Outcome(at, STARTED))
        return replace(record, run=record.run or Run(at, 1, self._now(), self.claim.fence))

    async def _update(self, job: str, change: Callable[[JobRecord], JobRecord | None]) -> bool:
        """Store `change(record)`, unless that is None. Returns whether the store has it, and the claim is still valid."""
        claim, key = self.claim, scheduled_key(self._name, job)
        async with self._turns.setdefault(
            job, asyncio.Lock()
        ):  # or each could take the other's write for its own
            while claim.valid():
                before, revision = self._records.get(job, (None, 0))
                if (record := change(self.stored(job))) is None:
                    return False
                if (record := replace(record, node=self._node.name)) == before:
                    return True
                puts = [Put(key, encode_jobs({job: record}))]
                if record.done:
                    puts.append(Put(self._earlier_key(job), _TIME.pack(record.done)))
                # `unchanged`: commands write too, and a request that was given up and arrives late must not set the record back.
                guards = [created_at(claim.key, claim.fence), unchanged(key, revision)]
                try:
                    result = await self._node.store.txn(guards, puts, [Get(key)])
                except _TRANSIENT:
                    await sleep(self._node.lowlevel.runtime.clock, RETRY_S)
                    continue
                self._learn(job, result.results[0], instead_of=revision)
                if result.succeeded:
                    self._earlier.pop(job, None)
                    return claim.valid()
        return False

    def _earlier_key(self, job: str) -> bytes:
        return RUNS + self._name + b"\0" + job.encode()

    def _job_in(self, key: bytes) -> str:
        return key.removeprefix(scheduled_key(self._name, "")).decode()

    async def _load(self) -> None:
        store, earlier = self._node.store, self._earlier_key("")
        async for some in slices(await store.range(scheduled_key(self._name, "")), AT_ONCE):
            for item in some:
                self._learn(self._job_in(item.key), item)
        async for some in slices(await store.range(earlier), AT_ONCE):
            for item in some:
                job, (last,) = item.key.removeprefix(earlier).decode(), _TIME.unpack(item.value)
                if job not in self._records or last > self._records[job][0].done:
                    self._earlier[job] = last

    def _learn(self, job: str, item: KeyValue | None, instead_of: int | None = None) -> None:
        """Keep a record that is later than the known one. A reply also replaces the one on which its request was based."""
        _, revision = self._records.get(job, (None, 0))
        if item is None:
            self._records.pop(job, None)
        elif item.mod_revision > revision or revision == instead_of:
            try:
                record = decode_jobs(item.value).get(job, JobRecord())
            except DecodeError as error:
                log.error("the record of the job %s cannot be read, and is replaced: %s", job, error)
                record = JobRecord()
            self._records[job] = record, item.mod_revision
            if record.restart or record.reset or (record.asked and record.run is None):
                self.commanded(job)

    def _changed(self, events: Sequence[Event]) -> None:
        for event in events:
            if event.now is not None:
                self._learn(self._job_in(event.key), event.now)

    def _report_the_future(self) -> None:
        now = self._now()
        times = {job: record.done for job, (record, _) in self._records.items() if record.declared}
        ahead = {job for job, done in times.items() if done > now + AHEAD_S}
        for job in sorted(ahead - self._ahead):
            log.warning(
                "the job %s has run for %s, which is %.0f s ahead of this process's clock. It waits until then, so that it does "
                "not run twice. Check the clocks of all processes. If this one is right, run `quorate jobs reset %s`",
                job,
                time_of(times[job]),
                times[job] - now,
                shlex.join([str(self.claim.name), job]),
            )
        self._ahead = ahead


class Standby(GenServer):
    """The process under which the name is registered."""


async def compete(node: Node, name: str, take_over: Callable[[Tenure], Awaitable[None]]) -> None:
    """Wait for the name, and again whenever it is lost. Call `take_over` each time. Cancelling releases the name.

    If `take_over` fails because the store does not reply, it is called again.
    """
    standby = await node.start(Standby)
    try:
        while True:
            with suppress(ClaimLost, *_TRANSIENT):
                claim = await node.registry.register(name, standby, wait=True, on_lost=lambda lost: None)
                await Tenure(node, claim).serve(take_over)
                log.warning("this process has lost %r, and starts no jobs until it owns it again", name)
            await sleep(node.lowlevel.runtime.clock, RETRY_S)
    except Exception, asyncio.CancelledError:  # not `GeneratorExit`: then the event loop is gone
        node.exit(standby.pid, "shutdown")
        raise


def time_of(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


def _seconds(time: datetime | None) -> float | None:
    return None if time is None else time.timestamp()


def in_words(times: object) -> str:
    """A trigger or schedule as text that is the same in each process. The default one would have its address."""
    text = str(times)
    return type(times).__qualname__ if " at 0x" in text else text
