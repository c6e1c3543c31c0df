"""The states of processes, and the information that a node shows about them."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from quorate.core.values.pid import Pid

from .config import MailboxLimit

ALIVE, EXITING, DEAD = 0, 1, 2
STATES = ("alive", "exiting", "dead")


@dataclass(frozen=True, slots=True)
class ServerStatus:
    """The data of a server for a crash report, which `GenServer.format_status` can change.

    `state` has the server's attributes by name. `message` is the message that it was handling: for a call or a cast a
    `Request` (with `method`, `args` and `kwargs`), None if there was none. `reason` is the exception.

    A report has only the types and sizes of the attributes. `show` adds values.
    It has only the types of a message or its arguments, unless `format_status` returns `show_arguments()`, or puts
    another `message` in its place.
    """

    state: Mapping[str, Any] = field(default_factory=dict)
    message: object = None
    reason: object = None
    arguments_shown: bool = False
    shown: Mapping[str, object] = field(default_factory=dict)

    def show_arguments(self) -> "ServerStatus":
        """A copy with which a crash report shows the values in the message."""
        return replace(self, arguments_shown=True)

    def show(self, /, **values: object) -> "ServerStatus":
        """A copy with which a crash report shows these values, as truncated text: `status.show(total=self.total)`."""
        return replace(self, shown={**self.shown, **values})


@dataclass(frozen=True, slots=True)
class ProcessInfo:
    """The result of `process_info`."""

    pid: Pid
    kind: str  # the name of the body or class
    name: str | None
    state: str  # alive, exiting
    status: str  # idle, running, waiting, held
    mailbox: int
    links: tuple[Pid, ...]
    monitors: int  # of other processes
    monitored_by: int
    trap_exits: bool
    aliases: int = 0
    handling: str = ""  # the message or call in progress, as text
    where: str = ""  # where its code is suspended, outermost frame first
    reentrant_calls: int = 0  # in progress
    owed_answers: int = 0  # deferred replies
    mailbox_limit: MailboxLimit | None = None
