"""A scheduler for Celery beat of which several may run, and one sends the tasks. Needs `quorate[celery]`.

    celery -A proj beat -S quorate.integrations.celery:Scheduler

It reads these settings from the Celery app, or else in capitals from the environment:

* `quorate_store`: the URL of a database. The beats need no other nodes.
* `quorate_cluster`: in its place, some nodes of a cluster of voters, as a list or separated by commas.
* `quorate_name`: the name for which the beats compete. The default is `celery-beat/` and the name of the app.
* `quorate_preset`: that of the cluster. The default is `lan`.

The cookie and TLS are those of `quorate.connect`. `docs/integrations.md` says which runs may be lost.
"""

import asyncio
import os
from contextlib import ExitStack
from datetime import datetime
from typing import Any

from celery import beat

from quorate.client import connect
from quorate.core import ConfigError

from .tenure import Tenure, compete

POLL_S = 0.25  # how often a standby looks whether it has taken over


class Scheduler(beat.Scheduler):  # type: ignore[misc]  # Celery ships no types
    """Sends the tasks of `beat_schedule` while it owns the name. The cluster keeps their last runs, so there is no file.

    Its node runs in a thread. Creating it raises `ConfigError`, and its first `tick` what entering `quorate.connect` raises.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._stack = ExitStack()
        self._won: tuple[Tenure, dict[str, datetime]] | None = None  # only the node's thread uses it
        self._tenure: Tenure | None = None  # that to which the entries belong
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
            if won[0] is not self._tenure:
                self._continue(*won)
            wait_s: float = super().tick(*args, **kwargs)
            return wait_s
        finally:
            self._ticking = False

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Record the run, and send the task unless the claim has been lost."""
        assert self._tenure is not None
        at = self.data[entry.name].last_run_at  # `tick` has set it
        if self._client.run(self._tenure.record(entry.name, at)):
            super().apply_entry(entry, producer)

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

    def _continue(self, tenure: Tenure, last_runs: dict[str, datetime]) -> None:
        """Continue each entry after its last run in any process."""
        for entry in self.data.values():
            if entry.name in last_runs:
                entry.last_run_at = last_runs[entry.name].astimezone(self.app.timezone)
            else:  # record when its period began, so that restarts do not postpone its first run
                self._client.run(tenure.record(entry.name, entry.last_run_at))
        self._tenure, self._heap = tenure, None

    # -- in the thread of the node -------------------------------------------------------------------------

    async def _begin(self) -> None:
        self._competing = asyncio.create_task(compete(self._client.node, self._name, self._take_over))

    async def _end(self) -> None:
        self._competing.cancel()
        await asyncio.wait([self._competing])

    async def _take_over(self, tenure: Tenure) -> None:
        self._won = tenure, await tenure.last_runs()

    async def _current(self) -> tuple[Tenure, dict[str, datetime]] | None:
        if self._competing.done():
            self._competing.result()  # its error ends beat
        return self._won if self._won is not None and self._won[0].claim.valid() else None
