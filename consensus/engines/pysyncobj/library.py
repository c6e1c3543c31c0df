"""PySyncObj's algorithm, without its threads, sockets, files and clocks.

`pysyncobj.syncobj` reads the time, draws random numbers and creates its log through names of its module. Each replica
executes that module again, under no name, and replaces them there. So replicas in one process have clocks of their own,
and the program's other uses of PySyncObj are not affected.

`Algorithm` has everything that this engine uses of the library: five methods, and the private attributes listed there.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from importlib.metadata import PackageNotFoundError, version
from importlib.util import find_spec, module_from_spec, spec_from_file_location
from types import ModuleType, SimpleNamespace
from typing import Any, Generic, Protocol, TypeAlias, TypeVar, cast

import crc32c

from quorate.consensus.raft import NodeId, RaftConfig
from quorate.core import ConfigError
from quorate.core.host.real import socket_module_kept

VERSION = "0.3.17"

Entry: TypeAlias = tuple[bytes, int, int]
"""An entry of the log as PySyncObj knows it: data, index, term."""

Value = TypeVar("Value")


class LogFace(Protocol):
    """What PySyncObj uses of its log. Position 0 is the entry before the first one that is held."""

    def __len__(self) -> int: ...
    def __getitem__(self, at: int | slice) -> Entry | Sequence[Entry]: ...
    def add(self, data: bytes, index: int, term: int) -> None: ...
    def deleteEntriesFrom(self, position: int) -> None: ...
    def setRaftCommitIndex(self, index: int, /) -> object: ...
    def getRaftCommitIndex(self) -> int: ...
    def setCurrentTerm(self, term: int, vote: NodeId | None, /) -> object: ...
    def getCurrentTerm(self) -> int: ...
    def getVotedForNodeId(self) -> NodeId | None: ...
    def onOneSecondTimer(self) -> None: ...


class Private(Generic[Value]):
    """A private attribute of a `SyncObj`."""

    def __init__(self, name: str) -> None:
        self.name = f"_SyncObj__{name}"

    def __get__(self, algorithm: "Algorithm", _: type) -> Value:
        return cast(Value, getattr(algorithm.sync_obj, self.name))

    def __set__(self, algorithm: "Algorithm", value: Value) -> None:
        setattr(algorithm.sync_obj, self.name, value)


class Algorithm:
    """One `SyncObj`. `send(peer, message)` gets its messages, which are dictionaries.

    `elected()` is called when an election is won. It has to call `lead`, now or later.
    """

    state = Private[int]("raftState")  # 0: follower, 1: candidate, 2: leader
    leader = Private[Any]("raftLeader")
    campaign_at = Private[float]("raftElectionDeadline")
    send_at = Private[float]("newAppendEntriesTime")
    commit_index = Private[int]("raftCommitIndex")
    term_start = Private[int]("noopIDx")
    next_index = Private[dict[Any, int]]("raftNextIndex")
    match_index = Private[dict[Any, int]]("raftMatchIndex")
    contact = Private[dict[Any, float]]("lastResponseTime")
    voters = Private[set[Any]]("otherNodes")
    learners = Private[set[Any]]("readonlyNodes")
    connected = Private[set[Any]]("connectedNodes")  # those that may be sent to
    replaced = ("applyLogEntries", "tryLogCompaction", "onBecomeLeader", "serializer")
    called = ("setCurrentTerm", "setState", "generateRaftTimeout")

    def __init__(
        self,
        config: RaftConfig,
        log: LogFace,
        now: Callable[[], float],
        random: Callable[[], float],
        send: Callable[[NodeId, dict[str, Any]], object],
        elected: Callable[[], object],
    ) -> None:
        """Raises `ConfigError` if the library is missing, or is not the version that this engine was written for."""
        module = load_algorithm()
        module.__dict__.update(
            monotonicTime=now,
            random=SimpleNamespace(random=random),
            createJournal=lambda _: log,
            createPoller=lambda _: SimpleNamespace(poll=lambda _: None),
            globalDnsResolver=lambda: SimpleNamespace(
                setTimeouts=lambda *_: None, setPreferredAddrFamily=lambda _: None
            ),
            _bchr=lambda _: b"",  # the entry that a new leader adds
        )
        self._nodes: dict[NodeId, Any] = {}
        self._node_class = _node_class(module.Node)
        self._settings = module.SyncObjConf(
            autoTick=False,
            appendEntriesPeriod=config.heartbeat_s,
            raftMinTimeout=config.election_s,
            raftMaxTimeout=2 * config.election_s,
            connectionTimeout=2 * config.election_s,
            leaderFallbackTimeout=config.election_s,
            appendEntriesBatchSizeBytes=sys.maxsize,  # `LogFace` limits what it gets; its way for larger entries has faults
            commandsQueueSize=0,
        )
        transport = _transport(module.Transport, lambda node, message: send(node.id, message))
        self.sync_obj = module.SyncObj(self.node(config.id), [], self._settings, transport=transport)
        self._receive = transport._onMessageReceivedCallback
        for name in self.relied_on():
            if not hasattr(self.sync_obj, name):
                raise _wrong_version(f"{VERSION} without {name}")
        self._lead = self.sync_obj._SyncObj__onBecomeLeader
        self.sync_obj.__dict__.update(
            _SyncObj__applyLogEntries=lambda: False,
            _SyncObj__tryLogCompaction=lambda: None,
            _SyncObj__onBecomeLeader=elected,
            _SyncObj__serializer=SimpleNamespace(
                getTransmissionData=lambda _: None, cancelTransmisstion=lambda _: None
            ),
        )

    @classmethod
    def relied_on(cls) -> list[str]:
        """The private names that the library must have."""
        attributes = [value.name for value in vars(cls).values() if isinstance(value, Private)]
        return attributes + [f"_SyncObj__{name}" for name in cls.replaced + cls.called]

    def node(self, node_id: NodeId) -> Any:
        """The library's object for a replica."""
        if node_id not in self._nodes:
            self._nodes[node_id] = self._node_class(node_id)
        return self._nodes[node_id]

    def nodes(self, ids: Iterable[NodeId]) -> set[Any]:
        return {self.node(one) for one in sorted(ids)}

    def receive(self, sender: NodeId, message: dict[str, Any]) -> None:
        self._receive(self.node(sender), message)

    def tick(self) -> None:
        """Campaign, commit, send and step down, as far as these are due."""
        self.sync_obj.doTick(0.0)

    def propose(self, data: Sequence[bytes]) -> None:
        """Append entries. Only for a leader."""
        for entry in data:
            self.sync_obj._applyCommand(entry, None)
        self.sync_obj._checkCommandsToApply()

    def lead(self) -> None:
        self._lead()

    def enter_term(self, term: int, vote: NodeId | None = None) -> None:
        self.sync_obj._SyncObj__setCurrentTerm(term, vote)

    def follow(self, term: int | None = None) -> None:
        """Become a follower, in a later term if one is given. The leader is not known yet."""
        if term is not None:
            self.enter_term(term)
        self.sync_obj._SyncObj__setState(0)
        self.leader = None

    def transfer(self, target: NodeId) -> bool:
        """Let `target` campaign immediately if it has the whole log. Returns False if it does not."""
        results: list[int] = []
        self.sync_obj.transferLeadership(self.node(target), lambda _, reason: results.append(reason))
        return results == [0]

    def new_timeout_s(self) -> float:
        return cast(float, self.sync_obj._SyncObj__generateRaftTimeout())

    def be_patient(self, quorum_s: float) -> None:
        """A leader steps down when it has not heard from a quorum for this long."""
        self._settings.leaderFallbackTimeout = quorum_s


def require_library() -> str:
    """Import PySyncObj. Returns the file with the algorithm. Raises `ConfigError` if it is missing or another version."""
    try:
        found = version("pysyncobj")
    except PackageNotFoundError as error:
        raise ConfigError("the store pysyncobj needs a package: pip install 'quorate[pysyncobj]'") from error
    if found != VERSION:
        raise _wrong_version(found)
    with socket_module_kept():
        original = find_spec("pysyncobj.syncobj")
    assert original is not None and original.origin is not None
    return original.origin


def load_algorithm() -> ModuleType:
    """A new copy of the module with the algorithm."""
    spec = spec_from_file_location("pysyncobj.syncobj", require_library())
    assert spec is not None and spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def _wrong_version(found: str) -> ConfigError:
    return ConfigError(
        f"the store pysyncobj works with PySyncObj {VERSION} only, not with {found}: pip install 'quorate[pysyncobj]'"
    )


def _node_class(base: type) -> type:
    """Nodes with the same hash in each process, because the library iterates over sets of them."""

    class Node(base):  # type: ignore[misc] # the library has no types
        __eq__ = base.__eq__

        def __hash__(self) -> int:
            return crc32c.crc32c(self.id.encode())

    return Node


def _transport(base: type, send: Callable[[Any, dict[str, Any]], object]) -> Any:
    class Transport(base):  # type: ignore[misc]
        ready = True

        def send(self, node: Any, message: dict[str, Any]) -> bool:
            send(node, message)
            return True

    return Transport(None, None, None)
