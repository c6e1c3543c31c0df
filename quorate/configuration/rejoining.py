"""The cases in which a node sets its log aside, and joins its cluster as a new replica.

* **The log is damaged.** The node finds that out at its start, and `heal` repairs it before anything uses the store.
* **The directory is a copy,** which may lack what the node has promised since. `replace_copy` does the same for that.
* **The node belongs to a cluster that was founded by mistake** (`consensus/engines/raft/origin.py`). Its names, singletons, fences
  and caches are all of that cluster, so none of them may survive. `SecondCluster` makes the node fail, and its next start joins.

In each case, the leader admits the new replica like any replaced directory (`consensus/engines/raft/voters.py`).
"""

import asyncio
import logging
from collections.abc import Collection, Mapping, Sequence

from quorate.cluster_store import StoreSetup
from quorate.consensus import DataDir, LogCorrupt, StoreChannel, StoreStopped, Timing
from quorate.consensus.engines.client.protocol import (
    ID_BYTES,
    AskVoters,
    KnownVoters,
    decode,
    encode,
    voter_id,
)
from quorate.consensus.engines.client.store_client import StoreClient
from quorate.consensus.engines.raft.origin import Meeting, yields
from quorate.consensus.storage.birthmark import copied_birthmarks
from quorate.consensus.storage.set_aside import decide_to_set_aside, next_folder, set_aside_if_decided
from quorate.core import Channel, DataDirError, Links, Peer, ProcessNode, sleep
from quorate.core.authentication.ident import Ident
from quorate.core.goals import reachable
from quorate.core.runtime.background import own_task
from quorate.registry.records import state_files
lazy from quorate.durable.stores import replica

log = logging.getLogger("quorate.consensus")

ASK_S = 5.0  # for which a node with a damaged or copied log waits for the others, at least


async def heal(
    damage: LogCorrupt, node: ProcessNode, links: Links, data_dir: DataDir, setup: StoreSetup, timing: Timing
) -> DataDir:
    """Set the damaged log aside if a majority of the voters is intact, and return the directory to use. The states stay.

    Raises `LogCorrupt` if the node cannot heal; then nothing was changed. Raises `DataDirError`.
    """
    if not _can_rejoin(data_dir, setup):
        raise damage
    why = f"{damage.path or data_dir.disk.describe()} is damaged"
    if (healed := await _rejoin(why, (), node, links, data_dir, setup, timing)) is None:
        reachable("node: a damaged log stays, because no majority answers")
        raise LogCorrupt(
            f"{damage} This time, no majority of the voters answered within {_wait_s(timing):g} s.",
            path=damage.path,
            offset=damage.offset,
        ) from damage
    reachable("node: a damaged log is set aside")
    return healed


async def replace_copy(
    node: ProcessNode, links: Links, data_dir: DataDir, setup: StoreSetup, timing: Timing
) -> DataDir:
    """If the directory is a copy, set its log and its replica of the states aside. Return the directory to use.

    A copy is taken as it is if no other voter could know better, or if the user has said that it has `moved`. Raises `DataDirError`.
    """
    disk = data_dir.disk
    marks = copied_birthmarks(disk) if data_dir.log_begun else []
    if marks and not (_is_alone(setup) or data_dir.moving):
        why, joined = f"{disk.describe()} is a copy", None
        if _can_rejoin(data_dir, setup):
            joined = await _rejoin(why, (*marks, *_replica_files()), node, links, data_dir, setup, timing)
        if joined is None:
            raise DataDirError(
                f"{why}, so it may lack writes that {node.name} has acknowledged since, and no majority of the other voters can "
                "supply them now. Nothing was changed. Start those voters, and then this node. If the node has not run since the "
                f"copy was made, you can instead delete {', '.join(map(disk.describe, marks))}"
            )
        return joined
    return data_dir


def _is_alone(setup: StoreSetup) -> bool:
    return setup.plan.size == 1 and not setup.plan.contacts


def _can_rejoin(data_dir: DataDir, setup: StoreSetup) -> bool:
    """PySyncObj cannot admit a new replica."""
    is_known = bool(data_dir.cluster_id) and data_dir.identity.format_1 is None
    return setup.engine == "raft" and is_known and not _is_alone(setup)


def _wait_s(timing: Timing) -> float:
    return max(ASK_S, 2 * timing.session_ttl_s)


async def _rejoin(
    why: str,
    also: Sequence[str],
    node: ProcessNode,
    links: Links,
    data_dir: DataDir,
    setup: StoreSetup,
    timing: Timing,
) -> DataDir | None:
    """Set the log and the files `also` aside, and return the directory to use. None if no intact majority answers."""
    log.warning("%s: %s. Asking the other voters for up to %g s", node.name, why, _wait_s(timing))
    for contact in sorted(setup.plan.contacts):
        links.connect(contact)
    if not await _majority_answers(node, links, data_dir, _wait_s(timing), timing.heartbeat_s):
        return None
    await decide_to_set_aside(data_dir, data_dir.cluster_id, why, also)
    joined = await set_aside_if_decided(data_dir, node.lowlevel.runtime.entropy.token)
    for peer in list(links.connected()):  # no store has seen these links come up, or got what arrived on them
        links.evict(peer, f"{node.name} has set its log aside, and connects again")
    return joined


async def _majority_answers(
    node: ProcessNode, links: Links, data_dir: DataDir, wait_s: float, interval_s: float
) -> bool:
    """Ask the linked nodes who votes. A node with a damaged or copied log does not answer, because it has no store."""
    answers: dict[str, KnownVoters] = {}

    def receive(peer: Peer, payload: bytes) -> None:
        answer = decode(payload[ID_BYTES:])
        if isinstance(answer, KnownVoters) and answer.cluster_id == data_dir.cluster_id:
            answers[peer.name] = answer

    channel, clock, outside = Channel(StoreChannel.STORE), node.lowlevel.runtime.clock, bytes(ID_BYTES)
    question = outside + encode(
        AskVoters(0, data_dir.dir_id, outside)
    )  # no leader admits a node of another cluster
    until = clock.monotonic() + wait_s
    node.lowlevel.on_channel(channel, receive)
    try:
        while not _is_majority(answers, links.connected()):
            if clock.monotonic() >= until:
                return False
            for peer, link in links.connected().items():
                if not link.on_demand:
                    node.lowlevel.send_channel(peer, channel, question)
            await sleep(clock, interval_s)
        return True
    finally:
        del node.lowlevel.handlers[channel]


def _is_majority(answers: Mapping[str, KnownVoters], linked: Collection[str]) -> bool:
    """Whether the directories that have answered are most of the voters that one of them knows."""
    intact = {voter_id(peer, answer.dir_id) for peer, answer in answers.items() if peer in linked}
    return any(2 * len(intact.intersection(one.voters)) > len(one.voters) for one in answers.values())


class SecondCluster:
    """Stops the store of a node as soon as it finds that its cluster was founded by mistake."""

    def __init__(self, name: str, store: StoreClient, data_dir: DataDir | None) -> None:
        self._name = name
        self._store = store
        self._data_dir = data_dir
        self._recording: asyncio.Task[None] | None = None
        self._closed = False
        self.yielded = False
        """Whether the store was stopped for that reason, and the next start of the node joins the older cluster."""

    def met(self, peer: Ident) -> None:
        """A node of another cluster has identified itself."""
        store, meeting = self._store, Meeting(peer.name, peer.cluster, peer.led, peer.claims, peer.left)
        status = store.status()
        if self._closed or status.role == "stopped":
            return
        if not yields(self._name, store.cluster_id, status.voters, meeting):
            return
        why = f"{status.voters[0]} had founded a second cluster while it could not reach its own"
        aside = ""
        if self._data_dir is not None:
            disk = self._data_dir.disk
            aside = f" It then sets the data of the second one aside in {disk.describe(next_folder(disk))}."
            recording = self._record(self._data_dir, peer.cluster, why)
            self._recording = own_task(recording)
        self.yielded = True
        store.stop(
            StoreStopped(
                f"{self._name} has given up its names and singletons, because {why}. Both clusters may have run the same "
                "singletons, and the older one has nothing of what was written to the second. Restart this node: it "
                f"joins the older cluster, to which {peer.name} belongs.{aside} To prevent this, start the nodes of an "
                "existing cluster with join_only=True (on the command line: --join-only)"
            )
        )

    async def close(self) -> None:
        """Wait until the decision is on disk."""
        self._closed = True
        if self._recording is not None:
            await self._recording

    async def _record(self, data_dir: DataDir, cluster_id: bytes, why: str) -> None:
        try:
            await decide_to_set_aside(data_dir, cluster_id, why, (state_files.DIRECTORY, *_replica_files()))
        except DataDirError as error:
            self.yielded = False
            log.error("%s cannot leave the second cluster: %s", self._name, error)


def _replica_files() -> tuple[str, ...]:
    return replica.FILE, f"{replica.FILE}-wal", f"{replica.FILE}-shm"
