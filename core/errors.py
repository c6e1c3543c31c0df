"""The errors of `quorate.core`, named after what the caller can do about them.

QuorateError
├── ConfigError             an argument, a file or a setting is wrong: correct it and start again
│   ├── CookieError         the cookie is missing, unsafe or unreadable
│   └── DataDirError        the data directory cannot be used by this node
├── EncodeError             a value cannot be sent or stored; names the offending part
├── TooLarge                a value or frame is over its limit: make it smaller
├── Busy                    the receiver's queue is full: wait and send again
├── DecodeError             bytes from a peer or a file are invalid
├── CallError               a call gave no result
│   ├── CallTimeout         no reply in time: the outcome is unknown
│   ├── NoProcess           there is no such process; nothing happened
│   ├── NodeDown            the link to the node was lost: the outcome is unknown
│   │   └── NotConnected    (also a LinkError) there is no link to the node; nothing was sent
│   ├── CalleeExited        the callee exited before it replied: the outcome is unknown
│   ├── CallCycle           the call would have waited for itself; nothing happened
│   ├── NotCallable         there is no such public method; nothing happened
│   ├── MailboxFull         (also a Busy) the callee's mailbox is full; nothing happened
│   ├── TooManyProcesses    (also a Busy) the other node starts no more processes for this one; nothing happened
│   ├── RemoteError         the method raised; carries type, message and traceback text
│   ├── ResultLost          the call was carried out, but its result cannot be sent between the nodes
│   ├── HandlerExists       the event manager already has a handler with that id; nothing happened
│   ├── NoHandler           the event manager has no such handler; nothing happened
│   └── SupervisorError     a supervisor did not carry out a request
│       ├── ChildStartFailed    a child could not be started; its error is the cause
│       ├── ChildExists         there is already a child with that id; nothing happened
│       ├── ChildRunning        the child is running or being restarted; nothing happened
│       ├── NoSuchChild         there is no such child; nothing happened
│       └── TooManyChildren     a dynamic supervisor is at its limit; nothing happened
├── ApplicationFailed       an application could not be started, or has exited
├── LocalNameTaken          another process of this node has that name
├── LinkError               a connection to a peer could not be made
│   ├── CookieMismatch      the peer has a different cookie
│   ├── TLSMismatch         only one side uses TLS, or a certificate was refused
│   ├── VersionMismatch     the peer supports none of this node's protocol versions
│   ├── NameInUse           a live node with that name is already connected
│   ├── OtherCluster        the peer belongs to another cluster
│   ├── LinkForbidden       the topology of this node or of the peer does not allow the link
│   └── HandshakeFailed     the peer disconnected, timed out or sent an invalid handshake
└── (other packages add their own branches in their `errors.py`)
"""

from functools import cached_property
from typing import ClassVar

ERRORS_PAGE = "docs/errors.md"
"""Where the errors are explained. Each class in an `errors.py` has an anchor there."""


class QuorateError(Exception):
    """Root of every error that this library raises on purpose."""

    outage: ClassVar[bool] = False
    """Whether the cluster had no majority for a while. Supervisors do not count restarts caused by such an error."""

    orderly: ClassVar[bool] = False
    """Whether a process that exits with this error has not failed. It is restarted only if it is permanent, and that does not count."""

    @cached_property
    def __notes__(self) -> list[str]:  # type: ignore[override]  # a cached property can be assigned, too
        """What a traceback prints below the message. It is made on first use, so raising costs nothing."""
        link = link_to(type(self))
        return [f"See {link}"] if link else []


def link_to(kind: type) -> str | None:
    """Return the link that explains a class of errors, or the nearest of its bases. None if there is none."""
    for base in kind.__mro__:
        if base.__module__.startswith("quorate.") and base.__module__.endswith(".errors"):
            return None if base is QuorateError else f"{ERRORS_PAGE}#{base.__name__.lower()}"
    return None


class ConfigError(QuorateError):
    """An argument, a file or a setting is wrong: correct it and start again."""


class CookieError(ConfigError):
    """The cookie is missing, unsafe or unreadable."""


class DataDirError(ConfigError):
    """The data directory cannot be used by this node; the message says why and what to do."""


class EncodeError(QuorateError):
    """A value cannot be sent or stored. `path` names the offending part, as in `args[1].socket`."""

    def __init__(self, message: str, path: str = "") -> None:
        super().__init__(message)
        self.path = path


class TooLarge(QuorateError):
    """A value or frame of `size_bytes` is over `limit_bytes`: make it smaller."""

    def __init__(self, message: str, *, size_bytes: int = 0, limit_bytes: int = 0) -> None:
        super().__init__(message)
        self.size_bytes = size_bytes
        self.limit_bytes = limit_bytes


class Busy(QuorateError):
    """The send queue or the mailbox of the receiver is full. The message was not sent: wait and send again."""


class DecodeError(QuorateError):
    """Bytes from a peer or a file are invalid."""


class CallError(QuorateError):
    """A call gave no result."""


class CallTimeout(CallError):
    """No reply in time. The outcome is unknown: the callee may still carry out the call."""


class NoProcess(CallError):
    """There is no such process. Nothing happened."""


class NodeDown(CallError):
    """The link to the callee's node was lost. The outcome is unknown, unless this is a `NotConnected`."""


class CalleeExited(CallError):
    """The callee exited with `reason` while it handled the call. The outcome is unknown."""

    def __init__(self, message: str, reason: object = None) -> None:
        super().__init__(message)
        self.reason = reason


class CallCycle(CallError):
    """The call would have waited for itself. Nothing happened. `path` holds the processes of the cycle."""

    def __init__(self, message: str, path: tuple[object, ...] = ()) -> None:
        super().__init__(message)
        self.path = path


class NotCallable(CallError):
    """The process has no such public method. Nothing happened."""


class MailboxFull(Busy, CallError):
    """The mailbox of the process is full. Nothing happened: wait and call again."""


class TooManyProcesses(Busy, CallError):
    """The other node runs as many processes for this one as it allows. Nothing was started: wait and try again."""


class RemoteError(CallError):
    """The called method raised an exception, described by `type_name`, `text` and `traceback_text`."""

    def __init__(self, type_name: str, text: str, traceback_text: str = "") -> None:
        super().__init__(f"{type_name}: {text}" if text else type_name)
        self.type_name = type_name
        self.text = text
        self.traceback_text = traceback_text


class ResultLost(CallError):
    """The call was carried out, but its result is too large, or of a type that one of the two nodes does not export."""


class HandlerExists(CallError):
    """The event manager already has a handler with that id. Nothing happened."""


class NoHandler(CallError):
    """The event manager has no such handler. Nothing happened."""


class SupervisorError(CallError):
    """A supervisor did not carry out a request."""


class ChildStartFailed(SupervisorError):
    """The child `child` could not be started, for `reason`. If that is an exception, it is also the `__cause__`.

    Everything that was started together with the child has been stopped again.
    """

    def __init__(self, message: str, child: object = None, reason: object = None) -> None:
        super().__init__(message)
        self.child = child
        self.reason = reason


class ChildExists(SupervisorError):
    """There is already a child with that id. `pid` is its pid, or None if it is stopped. Nothing happened."""

    def __init__(self, message: str, pid: object = None) -> None:
        super().__init__(message)
        self.pid = pid


class ChildRunning(SupervisorError):
    """The child is running as `pid`, or is being restarted (None). Nothing happened: terminate it first."""

    def __init__(self, message: str, pid: object = None) -> None:
        super().__init__(message)
        self.pid = pid


class NoSuchChild(SupervisorError):
    """There is no such child. Nothing happened."""


class TooManyChildren(SupervisorError):
    """A dynamic supervisor already has `max_children` children. Nothing happened."""


class ApplicationFailed(QuorateError):
    """An application could not be started, or has exited without being stopped. `reason` says why."""

    def __init__(self, message: str, application: str = "", reason: object = None) -> None:
        super().__init__(message)
        self.application = application
        self.reason = reason


class LocalNameTaken(QuorateError):
    """Another process of this node has that name; `owner` is its pid."""

    def __init__(self, message: str, owner: object = None) -> None:
        super().__init__(message)
        self.owner = owner


class LinkError(QuorateError):
    """A connection to a peer could not be made. If it was `refused`, nothing listens at that address."""

    refused = False


class NotConnected(NodeDown, LinkError):
    """There is no link to the node, because it cannot be reached or a topology forbids it. Nothing was sent."""


class LinkForbidden(LinkError):
    """The topology of this node or of the peer does not allow a link between them."""


class CookieMismatch(LinkError):
    """The peer has a different cookie."""


class TLSMismatch(LinkError):
    """Only one side uses TLS, or a certificate was refused."""


class VersionMismatch(LinkError):
    """The peer supports none of this node's protocol versions."""


class NameInUse(LinkError):
    """A live node with that name is already connected."""


class OtherCluster(LinkError):
    """The peer belongs to another cluster. `cluster` is its id, and `led` says whether it had a leader at the last dial."""

    def __init__(self, message: str, cluster: bytes = b"", led: bool = False) -> None:
        super().__init__(message)
        self.cluster = cluster
        self.led = led


class HandshakeFailed(LinkError):
    """The peer disconnected, did not reply in time, or sent an invalid handshake."""
