"""Pids and other addresses of processes, exit reasons, and the messages that links and monitors produce.

All values are frozen and hashable, and equal on every node. A pid is never reused: its `creation` differs between two
starts of the same node. (Erlang: https://www.erlang.org/doc/system/ref_man_processes.html)
"""

from dataclasses import dataclass, field
from typing import Any

NUMBER_LIMIT = 2**63  # of serials, creations and ids

NORMAL = "normal"  # the process returned, or exited on purpose
KILL = "kill"  # as the reason of an explicit exit signal: it cannot be trapped
KILLED = "killed"  # the process exited because of such a signal
NOPROC = "noproc"  # there is no such process
NOCONNECTION = "noconnection"  # the link to the node was lost; its processes may still be running
CANCELLED = "cancelled"  # asyncio cancelled the task of the process, or what it awaited
NO_REPLY = sentinel("NO_REPLY")  # an `Exit` without a reply
MAILBOX_FULL = "mailbox_full"  # the mailbox was over its limit, and the policy was "kill"
SHUTDOWN = "shutdown"  # stopped by a supervisor or by its node


@dataclass(frozen=True, slots=True, order=True, init=False)
class Pid:
    """The identity of a process: the name of its node, the node's creation, and a serial number on that node.

    Serial 0 is the node itself. It is the sender of signals from plain asyncio code.
    """

    node: str
    creation: int
    serial: int

    def __init__(self, node: str, creation: int, serial: int) -> None:
        _set_node(self, node)  # the generated `__init__` of a frozen dataclass takes twice as long
        _set_creation(self, creation)
        _set_serial(self, serial)

    def __eq__(self, other: object) -> bool:  # the generated one builds two tuples
        if type(other) is not Pid:
            return NotImplemented
        return self.serial == other.serial and self.creation == other.creation and self.node == other.node

    def __hash__(self) -> int:
        return hash((self.node, self.creation, self.serial))

    def __str__(self) -> str:
        return f"<{self.node}/{self.creation}.{self.serial}>"

    __repr__ = __str__

    def show(self, node: str, creation: int) -> str:
        """The pid as Erlang shows it on the given node: `<0.41.0>` for its own processes, others with their node."""
        return f"<0.{self.serial}.0>" if (self.node, self.creation) == (node, creation) else str(self)


_set_node: Any
_set_creation: Any
_set_serial: Any
_set_node, _set_creation, _set_serial = (vars(Pid)[name].__set__ for name in ("node", "creation", "serial"))


@dataclass(frozen=True, slots=True)
class RemoteName:
    """The address of a process by its local name on a node: `RemoteName("b@10.0.0.2:9101", "billing")`."""

    node: str
    name: str

    def __str__(self) -> str:
        return f"{self.name} on {self.node}"


@dataclass(frozen=True, slots=True)
class MonitorRef:
    """One monitor. Each call of `monitor` creates a new one. `node` and `creation` are those of the monitoring side."""

    node: str
    creation: int
    id: int


@dataclass(frozen=True, slots=True)
class Alias:
    """A second address of a process, which it can deactivate. Later messages to it are dropped.

    Useful for replies that may arrive too late. (EEP 53, https://www.erlang.org/eeps/eep-0053)
    """

    node: str
    creation: int
    id: int


@dataclass(frozen=True, slots=True)
class Down:
    """A monitored process has exited. `reason` is its exit reason, "noproc" or "noconnection"."""

    ref: MonitorRef
    pid: Pid
    reason: object


@dataclass(frozen=True, slots=True)
class ExitSignal:
    """An exit signal from `pid`, delivered as a message because the receiver traps exits."""

    pid: Pid
    reason: object


@dataclass(frozen=True, slots=True)
class HandlerGone:
    """A supervised handler of an event manager was removed. Sent to its owner, see `Events.supervised_by`."""

    manager: Pid
    handler: str
    reason: object


@dataclass(frozen=True, slots=True)
class NodeUp:
    """A link to the node was established. Sent to processes that called `monitor_nodes`."""

    node: str
    creation: int


@dataclass(frozen=True, slots=True)
class NodeLost:
    """The link to the node was lost. Sent to processes that called `monitor_nodes`. The node may still be running."""

    node: str
    creation: int
    reason: str = field(default="", compare=False)


class Exit(BaseException):
    """Raised by a process to exit with `reason`, without a crash report: `raise Exit(reason)`.

    If a method raises it with `reply`, its caller gets that value after the process has exited, including `terminate`.
    Otherwise the caller gets `CalleeExited`. It is a `BaseException`, like `SystemExit`, so `except Exception` does not
    catch it.
    """

    def __init__(self, reason: object = NORMAL, *, reply: object = NO_REPLY) -> None:
        super().__init__(reason)
        self.reason = reason
        self.reply = reply
