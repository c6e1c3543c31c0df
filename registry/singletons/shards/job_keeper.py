"""The owner's access to the records of jobs. Commands change them too, so the owner follows them with a watch."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from quorate.consensus import Compare, KeyValue
from quorate.core import DecodeError, sleep
from quorate.formats.old_data import old_job_record
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import log_about
from quorate.registry.objects.schedule import Schedule
from quorate.registry.records.job_records import JobRecord, decode_both, encode_jobs, undeclared
from quorate.registry.records.keys import COMMANDS, JOBS, decode_name

from .lease import GuardedRecord, Lease, Write, revision_of

YIELD_S, LOOK_S = 1.0, 0.02  # for how long the owner waits for a command, and how often it looks


class JobKeeper:
    """The records of the singleton `name`, which has these `jobs`. `exists()` guards each write, and is None once it has retired."""

    def __init__(
        self,
        lease: Lease,
        name: bytes,
        jobs: Mapping[str, Schedule],
        exists: Callable[[], Sequence[Compare] | None],
    ) -> None:
        self._lease = lease
        self._node, self._store, self._clock = lease.site.node, lease.site.store, lease.site.clock
        self._job_watch, self._directory = lease.site.job_watch, lease.site.directory
        self._name = name
        self._jobs = jobs
        self._exists = exists
        self._record = GuardedRecord(JOBS + name, self._store.peek(JOBS + name).value)
        self._yielded_to = 0  # the revision of the last request of a command
        self._decoded: tuple[KeyValue | None, dict[str, JobRecord]] = None, {}

    def get(self, job: str) -> JobRecord | None:
        return self._records(self._latest()).get(job)

    async def change(self, job: str, change: Callable[[JobRecord | None], JobRecord]) -> JobRecord | None:
        """See `Records`. It tries until the store has the change."""
        await self._write(lambda records: records | {job: change(records.get(job))})
        return self._records(self._record.last).get(job)

    async def tidy(self) -> None:
        """Forget the jobs that the class no longer has, so that they begin anew if they come back."""
        with suppress(ClaimLost):
            await self._write(lambda records: records)

    @contextmanager
    def watched(self, changed: Callable[[], None]) -> Iterator[None]:
        with self._job_watch.of(self._record.key, changed):
            yield

    def begins(self) -> None:
        self._lease.site.on_work()

    def count(self, result: str) -> None:
        self._directory.tally.job_runs[result] += 1

    def _latest(self) -> KeyValue | None:
        """This node's copy of the store may be behind the owner's last write."""
        item = self._store.peek(self._record.key).value
        if revision_of(item) <= self._record.revision:
            return self._record.last
        self._record.seen(item)
        return item

    def _records(self, item: KeyValue | None) -> dict[str, JobRecord]:
        if item is not self._decoded[0]:
            self._decoded = item, {} if item is None else self._decode(item)
        return self._decoded[1]

    def _decode(self, item: KeyValue) -> dict[str, JobRecord]:
        try:
            records, earlier = decode_both(item.value)
        except DecodeError as error:
            term = decode_name(self._name)
            log_about(self._node, term).error("the jobs of %r begin with their next times: %s", term, error)
            return {}
        return {
            job: record
            for job, schedule in self._jobs.items()
            if (record := old_job_record(earlier, job, schedule.times, schedule.declared)) is not None
        } | records

    async def _write(self, change: Callable[[dict[str, JobRecord]], dict[str, JobRecord]]) -> None:
        paused: list[str] = []  # jobs that this write finds gone

        def write() -> Write | None:
            last, guards = self._record.last, self._exists()
            paused.clear()
            if guards is None:
                return None
            records = change(self._records(last))
            paused.extend(
                job for job, one in records.items() if one.paused and one.declared and job not in self._jobs
            )
            records = {job: one for job, one in records.items() if job in self._jobs} | undeclared(
                {job: one for job, one in records.items() if job not in self._jobs}
            )
            value = encode_jobs(records) if records else None
            return None if value == (last and last.value) else Write(value, guards=guards)

        await self._after_commands()
        self._latest()
        if not await self._lease.persist(partial(self._record.write, self._lease, write)):
            raise ClaimLost(decode_name(self._name), self._lease.fence)
        for job in paused:
            term = decode_name(self._name)
            log_about(self._node, term).warning(
                "%r no longer has the job %s, which was paused. If you have renamed it, it now runs: pause it again",
                term,
                job,
            )

    async def _after_commands(self) -> None:
        """Let a command write first, if it has asked for that. It may have been cancelled, so each request is waited for only once."""
        key = COMMANDS + self._name
        asked, until = revision_of(self._store.peek(key).value), self._clock.monotonic() + YIELD_S
        while (
            asked != self._yielded_to
            and self._store.peek(key).value is not None
            and self._clock.monotonic() < until
        ):
            await sleep(self._clock, LOOK_S)
        self._yielded_to = asked
