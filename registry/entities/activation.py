"""An entity in memory: its process, and the messages that it has not begun to handle."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from quorate.consensus import Store
from quorate.core import (
    Backlog,
    Caller,
    Clock,
    Codec,
    NoProcess,
    Pid,
    ProcessNode,
    Ref,
    Request,
    SubjectLogger,
)
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import log_about
from quorate.registry.records.keys import decode_name, holds_singletons
from quorate.registry.records.txn_groups import TxnGroups
from quorate.registry.states.owned import Owned

from .checkpoints import Checkpoints
from .held_process import HeldProcess
from .pacer import Pacer
from .reminders import Reminders
from .singleton import LastSave, Parked, Singleton


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What a partition and its entities need from their node. `name` is the encoded name of the partition."""

    node: ProcessNode
    kind: type[Singleton[Any]]
    name: bytes
    store: Store
    groups: TxnGroups
    session: int
    gate: Callable[[], bool]
    lasts_s: Callable[[], float]
    patience_s: Callable[[], float]
    park_s: float
    siblings: set[object]  # the partitions of this class that run on the node
    backlog: Backlog
    pacer: Pacer
    task: Callable[[Coroutine[Any, Any, Any]], "asyncio.Task[Any]"]
    encode_state: Callable[[object, str], bytes]
    decode_state: Callable[[bytes], object]
    ref: Callable[[bytes], Ref[Any]]  # by the encoded key of an entity
    may_lack: Callable[[], bool]  # see `Checkpoints`
    owned: Owned
    reminders: Reminders
    starts: Backlog
    names: Callable[[], Iterable[bytes]]  # of the singletons in the partition
    mark_used: Callable[[], None]  # the partition acts, although it may have had no message
    report: Callable[[str, bytes, int], None]  # see `HostContext.report`

    @property
    def codec(self) -> Codec:
        return self.node.kernel.codec

    @property
    def clock(self) -> Clock:
        return self.node.runtime.clock

    def describe(self, key: bytes) -> str:
        """An entity in the words of the log."""
        return f"the {'singleton' if holds_singletons(self.name) else 'entity'} {decode_name(key)!r} ({self.kind.__qualname__})"

    def log(self, key: bytes, fence: int, pid: Pid | None = None) -> SubjectLogger:
        """The logger for records about an entity."""
        return log_about(self.node, decode_name(key), fence, pid, kind=self.kind.__qualname__)


class Passed:
    """A message that a partition has passed on to an entity. It gives the reply to the message's caller."""

    __slots__ = ("args", "caller", "chain", "entity", "key", "kwargs", "method", "trace")

    def __init__(
        self,
        key: bytes,
        method: str,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        caller: Caller,
        chain: tuple[Pid, ...],
        trace: object = None,
    ) -> None:
        self.key = key
        self.method = method
        self.args = args
        self.kwargs = kwargs
        self.caller = caller
        self.chain = chain
        self.trace = trace
        self.entity: Activation | None = None

    @property
    def number(self) -> int:
        """Messages are numbered in the order in which they arrived."""
        return int(getattr(self.caller, "number", 0))

    @property
    def is_call(self) -> bool:
        """Whether its sender waits for a reply."""
        return bool(getattr(self.caller, "is_call", False))

    def may_share_sender(self, other: "Passed") -> bool:
        """Whether both may be from the same process. Only the node of the sender is always known."""
        routers = [getattr(one.caller, "router", None) for one in (self, other)]
        senders = [getattr(one.caller, "sender", None) for one in (self, other)]
        return routers[0] == routers[1] and (None in senders or senders[0] == senders[1])

    def reply(self, value: object) -> None:
        self.entity = None
        self.caller.reply(value)

    def fail(self, error: Exception) -> None:
        entity, self.entity = self.entity, None
        if isinstance(error, NoProcess) and entity is not None:
            entity.unbegun.append(self)  # the process exited before it handled this message
        else:
            self.caller.fail(error)


class Keeper(Protocol):
    """The partition, as its entities see it."""

    def entity_retired(self, entity: "Activation") -> None: ...

    def entity_exited(self, entity: "Activation", reason: object) -> None: ...


class Activation(HeldProcess):
    """See the module. Its partition changes it. It provides the services that a `Singleton` needs from its host.

    A node may have hundreds of thousands, so each has few objects for the garbage collector.
    """

    __slots__ = (
        "_around",
        "_checkpoints",
        "_has_mailbox",
        "_keeper",
        "begun",
        "ending",
        "fence",
        "key",
        "refuses",
        "saved",
        "stopping",
        "unbegun",
        "used_at",
    )

    def __init__(
        self,
        around: Surroundings,
        checkpoints: Checkpoints,
        fence: int,
        key: bytes,
        keeper: Keeper,
    ) -> None:
        super().__init__()
        self._keeper = keeper
        self.refuses = False  # it has retired in `take_over`
        self._around = around
        self._checkpoints = checkpoints
        self.fence = fence
        self.key = key
        self.saved = checkpoints.read(key)
        self._has_mailbox = False
        self.begun = False  # `take_over` has completed
        self.stopping: asyncio.Task[None] | None = None  # in which it hands its state over
        self.ending = False  # its state is saved, so its process is stopped
        self.unbegun: list[Passed] = []  # messages that have no process yet, or no longer
        self.used_at = 0.0

    @property
    def term(self) -> object:
        return decode_name(self.key)

    @property
    def log(self) -> SubjectLogger:
        return self._around.log(self.key, self.fence, self.pid)

    def accept(self, message: Passed) -> None:
        """Put a message into the mailbox."""
        if self.control is None or not self._has_mailbox:
            self.unbegun.append(message)
        else:
            self._give(self.control.pid, message)

    def open_mailbox(self) -> None:
        """The process has begun to take over: give it the messages that have waited."""
        assert self.control is not None
        self._has_mailbox = True
        unbegun, self.unbegun = self.unbegun, []
        for message in unbegun:
            self._give(self.control.pid, message)

    def _give(self, pid: Pid, message: Passed) -> None:
        message.entity = self
        request = Request(message.method, message.args, message.kwargs, message, message.chain, message.trace)
        self._around.node.kernel.request(pid, request)

    def exited(self, reason: object) -> None:
        """Its process is dead."""
        self._keeper.entity_exited(self, reason)

    @property
    def stays(self) -> bool:
        """Whether nothing has begun to stop it."""
        return self.stopping is None and not self.ending

    def rests(self) -> bool:
        """Whether it has nothing to do, and has started nothing that goes on."""
        control = self.control
        return (
            self.begun
            and self.stopping is None
            and self.retiring is None
            and control is not None
            and control.at_rest
            and not control.dependents
        )

    def take_unbegun(self) -> list[Passed]:
        """Start no further message, and remove those that wait. Returns them in order."""
        unbegun, self.unbegun = self.unbegun, []
        if self.control is not None:
            self.control.hold()
            waiting = [message.caller for message in self.control.take_mailbox() if type(message) is Request]
            unbegun += [caller for caller in waiting if type(caller) is Passed]
        for message in unbegun:
            message.entity = None
        return unbegun

    # Services for the entity

    async def checkpoint(self, fence: int, state: object, merged: int | None) -> None:
        """See `Singleton.checkpoint`."""
        if fence != self.fence or not self.may_save or not self._around.gate():
            raise ClaimLost(self.term, fence)
        data = None if state is None else self._around.encode_state(state, "checkpoint")
        await self._checkpoints.save(self.key, self.saved, data)

    def last_save(self) -> LastSave:
        return LastSave(self.saved.state)

    async def retire(self, fence: int) -> None:
        """See `Singleton.retire`."""
        if fence != self.fence or self.server is None or not self._around.gate():
            raise ClaimLost(self.term, fence)
        await self.delete(self._retire, self._around.task)

    async def _retire(self) -> None:
        try:
            await self._erase()
        finally:
            if self.retired:
                self.refuses = not self.begun
                self._keeper.entity_retired(self)

    async def _erase(self) -> None:
        """Reminders go last: if the node dies in between, one that makes the entity retire does so again."""
        assert self.server is not None  # the partition keeps it while this is in progress
        await self._checkpoints.save(self.key, self.saved, None)
        self.deleted()
        for pending in (self.server._quorate_erase(), self._around.reminders.cancel(self.key, None)):
            if pending is not None:
                await pending.result()

    def states(self, fence: int) -> Owned:
        return self._around.owned

    def reminders(self, fence: int) -> Reminders:
        if fence != self.fence or not self.may_save or not self._around.gate():
            raise ClaimLost(self.term, fence)
        return self._around.reminders

    def ref(self) -> Ref[Any]:
        """The entity's own reference, which follows it."""
        return self._around.ref(self.key)

    def job_done(self, job: str) -> float | None:
        """See `Memory`. Entities have no jobs, because they do not always run."""
        return None

    async def set_job_done(self, job: str, until: float) -> None:
        """See `job_done`."""

    def dropped(self, parked: Parked[Any]) -> None:
        """Entities are never asked to reconcile."""
