"""The two cases in which a node sets its log aside, and joins its cluster as a new replica.

* **The log is damaged.** The node finds that out at its start, and `heal` repairs it before anything uses the store.
* **The node belongs to a cluster that was founded by mistake** (`consensus/engines/raft/origin.py`). Its names, singletons, fences
  and caches are all of that cluster, so none of them may survive. `SecondCluster` makes the node fail, and its next start joins.

In both cases, the leader admits the new replica like any replaced directory (`consensus/engines/raft/voters.py`).
"""

import asyncio
import logging
from collections.abc import Collection, Mapping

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
from quorate.consensus.storage.set_aside import decide_to_set_aside, next_folder, set_aside_if_decided
from quorate.core import Channel, DataDirError, Links, Peer, ProcessNode, sleep
from quorate.core.authentication.ident import Ident
from quorate.core.goals import reachable
from quorate.core.runtime.background import own_task
from quorate.registry.records import state_files
from quorate.registry.state.stores import replica

log = logging.getLogger("quorate.consensus")

ASK_S = 5.0  # for which a node with a damaged log waits for the others, at least

_STATES = (state_files.DIRECTORY, replica.FILE, f"{replica.FILE}-wal", f"{replica.FILE}-shm")


async def heal(
    damage: LogCorrupt, node: ProcessNode, links: Links, data_dir: DataDir, setup: StoreSetup, timing: Timing
) -> DataDir:
    """Set the damaged log aside if a majority of the voters is intact, and return the directory to use. The states stay.

    Raises `LogCorrupt` if the node cannot heal; then nothing was changed. Raises `DataDirError`.
    """
    alone = setup.plan.size == 1 and not setup.plan.contacts
    # PySyncObj cannot admit a new replica.
    if setup.engine != "raft" or alone or not data_dir.cluster_id or data_dir.identity.format_1 is not None:
        raise damage
    wait_s = max(ASK_S, 2 * timing.session_ttl_s)
    what = damage.path or data_dir.disk.describe()
    log.warning("%s: %s is damaged. Asking the other voters for up to %g s", node.name, what, wait_s)
    for contact in sorted(setup.plan.contacts):
        links.connect(contact)
    if not await _majority_answers(node, links, data_dir, wait_s, timing.heartbeat_s):
        reachable("node: a damaged log stays, because no majority answers")
        raise LogCorrupt(
            f"{damage} This time, no majority of the voters answered within {wait_s:g} s.",
            path=damage.path,
            offset=damage.offset,
        ) from damage
    reachable("node: a damaged log is set aside")
    await decide_to_set_aside(data_dir, data_dir.cluster_id, f"{what} is damaged")
    healed = await set_aside_if_decided(data_dir, node.runtime.entropy.token)
    for peer in list(links.connected()):  # no store has seen these links come up, or got what arrived on them
        links.evict(peer, f"{node.name} has set its damaged log aside, and connects again")
    return healed


async def _majority_answers(
    node: ProcessNode, links: Links, data_dir: DataDir, wait_s: float, interval_s: float
) -> bool:
    """Ask the linked nodes who votes. A node with a damaged log does not answer, because it has no store."""
    answers: dict[str, KnownVoters] = {}

    def receive(peer: Peer, payload: bytes) -> None:
        answer = decode(payload[ID_BYTES:])
        if isinstance(answer, KnownVoters) and answer.cluster_id == data_dir.cluster_id:
            answers[peer.name] = answer

    channel, clock, outside = Channel(StoreChannel.STORE), node.runtime.clock, bytes(ID_BYTES)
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
            await decide_to_set_aside(data_dir, cluster_id, why, _STATES)
        except DataDirError as error:
            self.yielded = False
            log.error("%s cannot leave the second cluster: %s", self._name, error)
