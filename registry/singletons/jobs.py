"""The periodic jobs of the cluster, for operators: `node.jobs`. It needs only the store, and no link to their owners."""

import asyncio
import builtins
from collections.abc import Callable
from dataclasses import replace

import quorate
from quorate.consensus import Delete, Get, KeyValue, Op, Put, Store, unchanged
from quorate.core import Clock
from quorate.registry.errors import SingletonError
from quorate.registry.names.registration import term_of
from quorate.registry.records.job_records import (
    FUNCTION,
    OK,
    JobRecord,
    decode_both,
    decode_jobs,
    encode_jobs,
    scheduled_key,
)
from quorate.registry.records.keys import COMMANDS, JOBS, SCHEDULED, encode_name, encode_prefix

from .service import Singletons

PAGE = 100  # keys that `page` describes: a few milliseconds
NAMED = 10  # jobs in an error message


class Jobs:
    """Lists and steers the jobs of `@cron` and `@every`, and those of APScheduler and Celery beat.

    A job is known from the first start of its singleton on. The commands take the name of the singleton or scheduler, and
    that of the method or job; without the latter they concern all its jobs. They return the new statuses when the store has the
    request, and the owner follows. They raise `SingletonError` if there is no such job, `NoQuorum` and `OutcomeUnknown`.
    """

    def __init__(self, store: Store, singletons: Singletons, clock: Clock) -> None:
        self._store = store
        self._directory = singletons.lowlevel.survey.directory
        self._clock = clock

    async def list(self, prefix: str = "") -> "builtins.list[quorate.JobStatus]":
        """The jobs of the singletons, and then of the schedulers, whose names begin with `prefix`. Raises `NoQuorum`."""
        found, after = await self.page(prefix)
        while after:
            await asyncio.sleep(0)
            more, after = await self.page(prefix, after)
            found += more
        return found

    async def page(
        self, prefix: str = "", after: bytes = b""
    ) -> "tuple[builtins.list[quorate.JobStatus], bytes]":
        """Return a part of `list(prefix)`, and `after` for the next part (b"": there is none)."""
        begin, items = encode_prefix(prefix), []
        if not after.startswith(SCHEDULED):
            items, after = await self._store.page(JOBS + begin, after, PAGE), b""
        if len(items) < PAGE:
            items = [*items, *await self._store.page(SCHEDULED + begin, after, PAGE - len(items))]
        return self.described(items), items[-1].key if len(items) == PAGE else b""

    def described(self, items: builtins.list[KeyValue]) -> "builtins.list[quorate.JobStatus]":
        """The jobs in these records of the store."""
        from quorate.registry.records.job_statuses import statuses_in

        now = self._clock.wall()
        return [status for item in items for status in statuses_in(self._directory, item, now)]

    async def run_now(self, singleton: object, job: str | None = None) -> "builtins.list[quorate.JobStatus]":
        """Have one job run once more, even if it is paused. Its `at` is the present time, and its schedule is not affected.

        A run in progress ends first. If a run waits to be repeated, that one is made now instead.
        """
        return await self._change(singleton, job, lambda record: replace(record, asked=True), several=False)

    async def pause(self, singleton: object, job: str | None = None) -> "builtins.list[quorate.JobStatus]":
        """Begin no run until `resume`, also after a move or a deploy. A run in progress goes on, and so does the singleton."""
        return await self._change(singleton, job, lambda record: replace(record, paused=True))

    async def resume(self, singleton: object, job: str | None = None) -> "builtins.list[quorate.JobStatus]":
        """Go on with the next time. Only a job with `missed="all"` makes up for the times of its pause."""
        return await self._change(
            singleton,
            job,
            lambda record: replace(record, paused=False, restart=record.restart or record.paused),
        )

    async def reset(self, singleton: object, job: str | None = None) -> "builtins.list[quorate.JobStatus]":
        """Begin with the next time, as a new job does. Forget missed times, a failure, and a run that waits to be repeated.

        If the record was ahead of the clock, the job runs again for times for which it has run. A paused job stays paused.
        """

        def reset(record: JobRecord) -> JobRecord:
            last = record.last if record.last is not None and record.last.result == OK else None
            return replace(record, reset=True, last=last)

        return await self._change(singleton, job, reset)

    async def _change(
        self,
        singleton: object,
        job: str | None,
        change: Callable[[JobRecord], JobRecord],
        *,
        several: bool = True,
    ) -> "builtins.list[quorate.JobStatus]":
        term = term_of(singleton)
        items = await self._items(encode_name(term))
        names = {item.key: _declared(item) for item in items}
        known = [one for some in names.values() for one in some]
        if not known:
            raise SingletonError(
                f"no singleton or scheduler {term!r} has jobs, so nothing was changed. `quorate jobs` lists them"
            )
        if job not in known and (job is not None or (len(known) > 1 and not several)):
            problem = "several jobs" if job is None else f"no job {job!r}"
            some = ", ".join(known[:NAMED]) + ", ..." * (len(known) > NAMED)
            advice = "It is a function: name no job" if known == [FUNCTION] else f"Name one of: {some}"
            raise SingletonError(f"{term!r} has {problem}, so nothing was changed. {advice}")
        changed = [
            await self._write(item, job, change) for item in items if job is None or job in names[item.key]
        ]
        found = self.described([item for item in changed if item is not None])
        return [status for status in found if job is None or job == (status.job or FUNCTION)]

    async def has(self, singleton: object) -> bool:
        """Whether a singleton or scheduler of this name has jobs. Raises `NoQuorum`."""
        return any(map(_declared, await self._items(encode_name(term_of(singleton)))))

    async def _items(self, name: bytes) -> builtins.list[KeyValue]:
        own = await self._store.get(JOBS + name)
        return [own] if own is not None else await self._store.range(scheduled_key(name, ""))

    async def _write(
        self, item: KeyValue | None, job: str | None, change: Callable[[JobRecord], JobRecord]
    ) -> KeyValue | None:
        """If the owner has written in between, ask it to wait, and try again. It may otherwise always be first."""
        while item is not None:
            records, earlier = decode_both(item.value)
            records |= {name: change(record) for name, record in records.items() if job in (None, name)}
            then: builtins.list[Op] = [Put(item.key, encode_jobs(records, earlier))]
            else_: builtins.list[Op] = [Get(item.key)]
            if item.key.startswith(JOBS):
                waits = COMMANDS + item.key.removeprefix(JOBS)
                then.append(Delete(waits))
                else_.append(Put(waits, b"", self._store.session.id))
            result = await self._store.txn([unchanged(item.key, item.mod_revision)], then, else_)
            item = result.results[0]
            if result.succeeded:
                break
        return item


def _declared(item: KeyValue) -> list[str]:
    return sorted(job for job, record in decode_jobs(item.value).items() if record.declared)
