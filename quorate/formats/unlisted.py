"""Passes the states that the first release has parked on this node to `reconcile`, as that release did.

Nothing says on which checkpoint such a state was based, or whether a message was cut off in it. So it never replaces a
checkpoint. It travels as an ordinary call, and its file is removed when that call has returned. In every other case, the
file stays for the next start of the node, and the log says why.
"""

import logging
from collections.abc import Callable
from itertools import groupby
from typing import Any

from quorate.consensus import KeyValue, StoreError
from quorate.core import Disk, QuorateError, Ref, sleep
from quorate.formats.old_data import RECEIVED, decode_unlisted, read_file, unlisted_paths
from quorate.registry.objects.singleton import Parked, Singleton
from quorate.registry.records.keys import WANTS, decode_name
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import decode_spec
from quorate.registry.records.state_files import DIRECTORY
from quorate.registry.routing.messages import FORMAT, RECONCILE
from quorate.registry.singletons.shards.site import Site

log = logging.getLogger("quorate.registry")

TRIES = 5  # at each start of the node
RETRY_S = 1.0


def offer_unlisted(site: Site, ref: Callable[[bytes], Ref[Any]], disk: Disk | None) -> None:
    """Let this node receive such states, and begin to offer its own. `ref(name)` leads to a singleton."""
    site.node.exports.export(Parked, f"quorate.singleton.{FORMAT}.Parked")
    if disk is not None:
        for _, paths in groupby(unlisted_paths(disk), lambda path: path.partition("-")[0]):
            site.transport.task(_offer_all(site, ref, disk, list(paths)))


async def _offer_all(site: Site, ref: Callable[[bytes], Ref[Any]], disk: Disk, paths: list[str]) -> None:
    """Offer the states of one singleton, the oldest first."""
    for path in paths:
        try:
            why = await _offer(site, ref, decode_unlisted(read_file(disk, path)))
            if why is None:
                disk.remove(path)
                await disk.sync_dir(DIRECTORY)
        except (OSError, QuorateError) as error:
            why = str(error)
        if why is not None:
            log.error(
                "the parked state in %s is kept, and is offered again at the next start of this node: %s. To drop the state, "
                "delete that file",
                disk.describe(path),
                why,
            )


async def _offer(site: Site, ref: Callable[[bytes], Ref[Any]], parked: ParkedState) -> str | None:
    """Returns why the state is still needed, or None. Raises `DecodeError`."""
    want, received = await _read(site, WANTS + parked.name), await _read(site, RECEIVED + parked.name)
    if want is None or want.create_revision > parked.fence:
        return None  # the singleton was removed since
    fences = None if received is None else site.codec.decode(received.value)
    if isinstance(fences, list) and parked.fence in fences:
        return None
    name, exported = decode_name(parked.name), decode_spec(site.codec, want).kind
    why = ""
    for tries in range(TRIES):
        await sleep(site.clock, RETRY_S * (2**tries - 1))
        kind = site.runnable(exported)
        if kind is None:
            why = f"this node does not export {exported}, the class of the singleton {name!r}"
            continue
        state = site.decode_state(parked.data)
        if state is None:
            return None
        if kind.reconcile is Singleton.reconcile:
            return (
                f"the singleton {name!r} continues without it, because {exported} does not define reconcile()"
            )
        try:
            offer = Parked(state, parked.fence, parked.node)
            await site.kernel.ask(ref(parked.name).pid, RECONCILE, (offer,), {}, None)
        except QuorateError as error:
            why = f"reconcile() of the singleton {name!r} has failed ({error})"
        else:
            return None
    return why


async def _read(site: Site, key: bytes) -> KeyValue | None:
    """Waits until the cluster has a majority."""
    while True:
        try:
            return await site.store.get(key)
        except StoreError:
            await sleep(site.clock, RETRY_S)
