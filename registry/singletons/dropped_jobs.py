"""Notices the jobs that a deploy has taken away together with their singleton's class, so that they begin anew if they come back.

That no node exports a class may also be an outage of the nodes that do, after which missed times are owed. So a job counts as dropped
only if, in addition, the node that has last run it is running without the class.
"""

from collections.abc import Sequence
from contextlib import suppress

from quorate.consensus import Delete, Event, Put, Watch, unchanged
from quorate.core import DecodeError, QuorateError, Timer
from quorate.registry.logs import log_about
from quorate.registry.records.job_records import decode_jobs, encode_jobs, undeclared
from quorate.registry.records.keys import JOBS, MEMBERS, decode_name
from quorate.registry.singletons.shards.site import Site

SETTLE_S = 10.0  # after a change of the members: a program may export classes after its start


class DroppedJobs:
    def __init__(self, site: Site) -> None:
        self._site = site
        self._watch: Watch | None = None
        self._timer: Timer | None = None

    def open(self) -> None:
        self._watch = self._site.store.watch(MEMBERS, self._members_changed)

    def close(self) -> None:
        for pending in (self._watch, self._timer):
            if pending is not None:
                pending.cancel()

    def _members_changed(self, _: Sequence[Event]) -> None:
        self.look_later()

    def look_later(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._site.clock.call_later(SETTLE_S, self._look)

    def _look(self) -> None:
        site = self._site
        if site.directory.current and site.store.session.valid():
            for names in (site.directory.tally.unowned, site.directory.tally.failing):
                site.stops.add(self._look_at_shard, names)

    def _look_at_shard(self, shard: bytes) -> None:
        directory = self._site.directory
        if (spec := directory.spec(shard)) is not None and not directory.is_exported(spec.kind):
            self._site.stops.add(self._look_at, directory.rosters.get(shard, [shard]))

    def _look_at(self, name: bytes) -> None:
        site, item = self._site, self._site.store.peek(JOBS + name).value
        try:
            records = {} if item is None else decode_jobs(item.value)
        except DecodeError:
            return
        if item is not None and any(one.declared and one.node == site.node.name for one in records.values()):
            kept = undeclared(records)
            write = Put(item.key, encode_jobs(kept)) if kept else Delete(item.key)
            site.task(self._drop(name, item.mod_revision, write))

    async def _drop(self, name: bytes, revision: int, write: Put | Delete) -> None:
        site, guards = self._site, [unchanged(write.key, revision)]
        with suppress(QuorateError):
            if (await site.groups.txn(site.store.session.id, guards, [write])).succeeded:
                log_about(site.node, decode_name(name)).warning(
                    "no node exports %r any more. If it comes back, its jobs begin with their next times; if not, "
                    "use `quorate remove`",
                    decode_name(name),
                )
