"""A scheduler for Celery beat of which several may run, and one sends the tasks. Needs `quorate[celery]`.

    celery -A proj beat -S quorate.integrations.celery:Scheduler

It reads these settings from the Celery app, or else in capitals from the environment:

* `quorate_store`: the URL of a database. The beats need no other nodes.
* `quorate_cluster`: in its place, some nodes of a cluster of voters, as a list or separated by commas.
* `quorate_name`: the name for which the beats compete. The default is `celery-beat/` and the name of the app.
* `quorate_preset`: that of the cluster. The default is `lan`.

The cookie and TLS are those of `quorate.connect`. `docs/rules-integrations.md` says which runs may be lost.
"""

import asyncio
import os
from collections import deque
from contextlib import ExitStack, suppress
from datetime import datetime
from typing import Any

from celery import beat, schedules

from quorate.client import connect
from quorate.core import ConfigError, safe_repr
from quorate.registry.records.job_records import FAILED, JobRecord

from .tenure import Declaration, Tenure, compete, in_words, time_of

POLL_S = 0.25  # how often a standby looks whether it has taken over
COMMANDS_S = 1.0  # how often the owner looks for commands


class Scheduler(beat.Scheduler):  # type: ignore[misc]  # Celery ships no types
    """Sends the tasks of `beat_schedule` while it owns the name. The cluster keeps their last runs, so there is no file.

    Its node runs in a thread. Creating it raises `ConfigError`, and its first `tick` what entering `quorate.connect` raises.

    A beat exits if it does not reach the store within 30 s of its start. An owner that cannot reach the broker is not
    replaced. An entry that came due during a takeover is sent once, unless `beat_cron_starting_deadline` has passed.
    Pauses, clocks and removed entries are treated as by `quorate.integrations.apscheduler.Scheduler`.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._stack = ExitStack()
        self._won: Tenure | None = None  # only the node's thread uses it
        self._tenure: Tenure | None = None  # that to which the entries belong
        self._followed: dict[str, Any] = {}  # the schedules that have been declared in that tenure
        self._dues: dict[str, datetime | None] = {}  # the next times that their records show
        self._commanded: deque[str] = deque()  # the node's thread appends
        self._connected = self._ticking = False
        super().__init__(*args, **kwargs)

    @property
    def info(self) -> Any:
        """The line in beat's banner."""
        return f"    . name -> {self._name}"

    def setup_schedule(self) -> None:
        """Read the schedule and the settings."""
        self.merge_inplace(self.app.conf.beat_schedule)
        self.install_default_entries(self.schedule)
        store = self.app.conf.get("quorate_store")
        cluster = () if store else self._setting("quorate_cluster") or ()
        self._store = None if cluster else self._setting("quorate_store")
        if not cluster and not self._store:
            raise ConfigError(
                "beat does not know the cluster: set quorate_store in the Celery app, or QUORATE_STORE, to the URL of a "
                "database. Or set quorate_cluster, or QUORATE_CLUSTER, to some nodes, such as a@10.0.0.1:9101,b@10.0.0.2:9101"
            )
        self._nodes = [one.strip() for one in cluster.split(",")] if isinstance(cluster, str) else cluster

    def _connect(self) -> None:
        """Not in `__init__`: until that has returned, beat's signal handler would create a second scheduler to close it."""
        self._connected = True
        preset = self._setting("quorate_preset") or "lan"
        connection = connect(self._nodes, store=self._store, preset=preset, join_only=False)
        self._client = self._stack.enter_context(connection)
        self._client.run(self._begin())
        self._stack.callback(lambda: self._client.run(self._end()))

    def tick(self, *args: Any, **kwargs: Any) -> float:
        """Send one task that is due, if this process owns the name. Returns the seconds until the next call."""
        self._ticking = True
        try:
            if not self._connected:
                self._connect()
            if (won := self._client.run(self._current())) is None:
                return POLL_S
            self._follow(won)
            self._pass_skipped(won)
            wait_s: float = super().tick(*args, **kwargs)
            return min(wait_s, COMMANDS_S)
        finally:
            self._ticking = False

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Record the run, and send the task unless the claim has been lost."""
        assert self._tenure is not None
        following = self.data[entry.name]  # `tick` has set its last run
        self._dues[entry.name] = due = _due(following)
        if self._client.run(self._tenure.record(entry.name, following.last_run_at, due)):
            super().apply_entry(entry, producer)

    def apply_async(self, entry: Any, *args: Any, **kwargs: Any) -> Any:
        """Send a task, and record a failure to do so."""
        try:
            return super().apply_async(entry, *args, **kwargs)
        except Exception as error:
            if (tenure := self._tenure) is not None:
                self._client.run(_not_sent(tenure, entry.name, error))
            raise

    def close(self) -> None:
        """Release the name and disconnect."""
        # Beat calls this in its signal handler, and again at its end. An interrupted tick may hold locks of the connection.
        if not self._ticking:
            self._stack.close()
        super().close()

    @property
    def _name(self) -> str:
        return self._setting("quorate_name") or f"celery-beat/{self.app.main or 'default'}"

    def _setting(self, name: str) -> Any:
        return self.app.conf.get(name) or os.environ.get(name.upper())

    def _follow(self, tenure: Tenure) -> None:
        """Bring the entries and their records into line, and carry out commands."""
        if tenure is not self._tenure:
            self._tenure, self._followed = tenure, dict.fromkeys(self._client.run(_declared(tenure)))
        for name in [name for name in self._followed if name not in self.data]:
            self._client.run(tenure.undeclare(name))
            del self._followed[name]
            self._dues.pop(name, None)
        changed = [
            name for name, entry in self.data.items() if self._followed.get(name) is not entry.schedule
        ]
        while self._commanded:
            changed.append(self._commanded.popleft())
        for name in dict.fromkeys(changed):
            if (entry := self.data.get(name)) is not None:
                self._client.run(self._continue(tenure, entry))
                self._followed[name], self._heap = entry.schedule, None
                if self._client.run(tenure.begin_by_hand(name)):
                    super().apply_entry(entry, self.producer)

    def _pass_skipped(self, tenure: Tenure) -> None:
        """Record the next time of each entry whose recorded one Celery has skipped."""
        if self.app.conf.beat_cron_starting_deadline is None:
            return
        for name, entry in self.data.items():
            shown = self._dues.get(name)
            if shown and shown < (now := entry.default_now()) and (due := _due(entry)) and due > now:
                self._dues[name], times = due, _declaration(entry.schedule, self.app.timezone)
                self._client.run(tenure.declare(name, JobRecord(), times, due))  # it carries out no command

    # -- in the thread of the node -------------------------------------------------------------------------

    async def _begin(self) -> None:
        self._competing = asyncio.create_task(compete(self._client.node, self._name, self._take_over))

    async def _end(self) -> None:
        self._competing.cancel()
        await asyncio.wait([self._competing])

    async def _take_over(self, tenure: Tenure) -> None:
        self._won, tenure.commanded = tenure, self._commanded.append

    async def _current(self) -> Tenure | None:
        if self._competing.done():
            self._competing.result()  # its error ends beat
        return self._won if self._won is not None and self._won.claim.valid() else None

    async def _continue(self, tenure: Tenure, entry: Any) -> None:
        """Continue an entry after its last run in any process, or begin its period. That is recorded, so restarts do not postpone it."""
        record, times = tenure.stored(entry.name), _declaration(entry.schedule, self.app.timezone)
        if record.done:
            now = entry.default_now()  # a crontab may read its hours in the zone of its `nowfun`
            last = time_of(record.done).astimezone(now.tzinfo or self.app.timezone)
            entry.last_run_at = last if times.continues(record) else max(last, now)
        self._dues[entry.name] = due = _due(entry)
        await tenure.declare(entry.name, record, times, due, since=entry.last_run_at)


async def _declared(tenure: Tenure) -> list[str]:
    return tenure.declared()


async def _not_sent(tenure: Tenure, name: str, error: Exception) -> None:
    if (last := tenure.stored(name).last) is not None:
        await tenure.ended(name, time_of(last.at), FAILED, safe_repr(error, 200))


def _declaration(schedule: Any, zone: object) -> Declaration:
    words = in_words(schedule).strip("<>")
    if isinstance(schedule, schedules.crontab):
        fields = ("minute", "hour", "day_of_month", "month_of_year", "day_of_week")
        return Declaration(f"{[sorted(getattr(schedule, one)) for one in fields]} {zone}", f"{words} {zone}")
    if isinstance(schedule, schedules.schedule):
        return Declaration(f"{schedule.seconds:g} s {schedule.relative}", words)
    return Declaration(words, words)


def _due(entry: Any) -> datetime | None:
    """The next time of an entry, if its schedule can tell. Times beyond `beat_cron_starting_deadline` are skipped."""
    with suppress(Exception):  # a schedule needs only `is_due`, whose errors beat logs
        schedule, now = entry.schedule, entry.default_now()
        left = schedule.remaining_estimate(entry.last_run_at)
        if isinstance(schedule, schedules.crontab) and left.total_seconds() < 0 and not entry.is_due()[0]:
            left = schedule.remaining_estimate(now)
        due: datetime = now + left
        return due
    return None
