"""The record of a singleton that has retired, and has left remains (`outbox/mail.py`).

The record stays, so that the remains have an owner, and is marked as `retired` before the state is deleted. `node.singleton` removes
the mark, which begins a new life on the remains. The mark means nothing to a state that is still whole.
"""

from dataclasses import replace
from functools import partial

from quorate.consensus import Compare, Delete, Put, absent, unchanged
from quorate.core import sleep
from quorate.registry.records.keys import JOBS, WANTS
from quorate.registry.records.singleton_records import SingletonSpec, decode_spec, encode_spec

from .lease import Lease

LOOK_S = 0.01  # how often to look whether this node has seen its own write


def _spec(lease: Lease, name: bytes) -> SingletonSpec | None:
    item = lease.site.store.peek(WANTS + name).value
    return None if item is None else decode_spec(lease.site.codec, item)


async def mark_retired(lease: Lease, name: bytes) -> None:
    """Raises as `Lease.txn`."""
    while (spec := _spec(lease, name)) is not None:
        put = Put(WANTS + name, encode_spec(lease.site.codec, replace(spec, retired=True)))
        write = partial(lease.txn, [unchanged(put.key, spec.revision)], [put, Delete(JOBS + name)])
        done = await lease.outlasting(write)
        await seen_after(lease, name, spec.revision)
        if done.succeeded:
            return


async def seen_after(lease: Lease, name: bytes, revision: int) -> None:
    """Wait until this node's directory has a later record than that of `revision`, or none."""
    while (spec := lease.site.directory.spec(name)) and spec.revision <= revision and lease.valid():
        await sleep(lease.site.clock, LOOK_S)
        await lease.decided()


def is_wanted_again(lease: Lease, name: bytes) -> bool:
    """According to this node's copy of the store."""
    spec = _spec(lease, name)
    return spec is not None and not (spec.retired or spec.removed)


def still_retired(lease: Lease, name: bytes) -> Compare:
    """The guard under which a dormant singleton gives its name up. If it fails, the singleton starts again."""
    spec = _spec(lease, name)
    return unchanged(WANTS + name, spec.revision) if spec and spec.retired else absent(WANTS + name)
