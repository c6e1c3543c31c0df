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
│   ├── CallTimeout         no reply in time: the outcome is unknown, unless the call was withdrawn
│   │   └── CallRefused     (also a Busy) the callee is overloaded; nothing happened
│   ├── NoProcess           there is no such process; nothing happened
│   ├── NodeDown            the link to the node was lost: the outcome is unknown
│   │   └── NotConnected    (also a LinkError) there is no link to the node; nothing was sent
│   ├── CalleeExited        the callee exited before it replied: the outcome is unknown
│   ├── CallCycle           the call would have waited for itself; nothing happened
│   ├── NotCallable         there is no such public method; nothing happened
│   ├── MailboxFull         (also a Busy) the callee's mailbox is full; nothing happened
│   ├── TooManyProcesses    (also a Busy) the other node starts no more processes for this one; nothing happened
│   ├── RemoteError         the method raised; carries type, message and traceback text
│   │   └── SaveInterrupted the state store has refused the callee's save: the outcome is unknown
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
├── StoreError              the root of the branch in `consensus/errors.py`
│   └── OutcomeUnknown      also catches `CallTimeout`, `CalleeExited`, and any `NodeDown` but `NotConnected`
└── (other packages add their own branches in their `errors.py`)
"""

from functools import cached_property
from typing import ClassVar, Literal, Self

ERRORS_PAGE = "errors"
"""The page of the manual that explains the errors. Each class in an `errors.py` has an anchor there."""

ErrorOutcome = Literal["no", "unknown", "yes"]


class QuorateError(Exception):
    """Root of every error that this library raises on purpose.

    `outcome` says whether the call or write that raised the error has happened:

    * `"no"`: nothing happened, so it can be repeated.
    * `"unknown"`: it may have happened, or may still happen. Read the current state, then decide.
    * `"yes"`: it has happened, at least in part. Do not simply repeat it.

    An error that a method passes to its caller (`raises`, `CallerError`) keeps the outcome of the method's own operation.
    """

    outcome: ErrorOutcome = "unknown"
    """Whether the operation has happened. An error may have another outcome than its class."""

    outage: ClassVar[bool] = False
    """Whether the cluster had no majority for a while. Supervisors do not count restarts caused by such an error."""

    orderly: ClassVar[bool] = False
    """Whether a process that exits with this error has not failed. It is restarted only if it is permanent, and that does not count."""

    name_taken: ClassVar[bool] = False
    """Whether another process has the name. After a lost conflict, a child's restart for this error does not count."""

    @cached_property
    def __notes__(self) -> list[str]:  # type: ignore[override]  # a cached property can be assigned, too
        """What a traceback prints below the message. It is made on first use, so raising costs nothing."""
        link = link_to(type(self))
        return [f"See {cited(link)}"] if link else []

    def with_outcome(self, outcome: ErrorOutcome) -> Self:
        """Set the outcome of this one error, and return the error."""
        self.outcome = outcome
        return self


def cited(link: str) -> str:
    """How a message names a place in the manual, such as "errors#noquorum". Its reader may have only the installed package."""
    return f"`quorate docs {link}`"


def link_to(kind: type) -> str | None:
    """Return the link that explains a class of errors, or the nearest of its bases. None if there is none."""
    for base in kind.__mro__:
        if base.__module__.startswith("quorate.") and base.__module__.endswith(".errors"):
            return None if base is QuorateError else f"{ERRORS_PAGE}#{base.__name__.lower()}"
    return None


class ConfigError(QuorateError):
    """An argument, a file or a setting is wrong: correct it and start again."""

    outcome: ErrorOutcome = "no"


class CookieError(ConfigError):
    """The cookie is missing, unsafe or unreadable."""


class DataDirError(ConfigError):
    """The data directory cannot be used by this node; the message says why and what to do."""


class EncodeError(QuorateError):
    """A value cannot be sent or stored. `path` names the offending part, as in `args[1].socket`."""

    outcome: ErrorOutcome = "no"

    def __init__(self, message: str, path: str = "") -> None:
        super().__init__(message)
        self.path = path


class TooLarge(QuorateError):
    """A value or frame of `size_bytes` is over `limit_bytes`: make it smaller."""

    outcome: ErrorOutcome = "no"

    def __init__(self, message: str, *, size_bytes: int = 0, limit_bytes: int = 0) -> None:
        super().__init__(message)
        self.size_bytes = size_bytes
        self.limit_bytes = limit_bytes


class Busy(QuorateError):
    """The send queue or the mailbox of the receiver is full. The message was not sent: wait and send again."""

    outcome: ErrorOutcome = "no"


class DecodeError(QuorateError):
    """Bytes from a peer or a file are invalid."""

    outcome: ErrorOutcome = "no"


class StoreError(QuorateError):
    """Base class: the coordination store did not carry out an operation."""

    __module__ = "quorate.consensus.errors"  # a part of the name by which other nodes know the class
    outcome: ErrorOutcome = "no"


class OutcomeUnknown(StoreError):
    """A request was sent, but no reply arrived. It may or may not have happened, or may still happen.

    The store raises this class itself. `except OutcomeUnknown` also catches the errors of a call whose outcome may be
    unknown: any `CallTimeout` but `CallRefused`, `CalleeExited`, `SaveInterrupted`, and any `NodeDown` but `NotConnected`.
    `except StoreError` does not catch those. A `CallTimeout` has the `outcome` "no" if its call was withdrawn.
    """

    __module__ = "quorate.consensus.errors"  # as above
    outcome: ErrorOutcome = "unknown"
    outage = True


class _CaughtByOutcome(type):
    """The metaclass of call errors that are an `OutcomeUnknown` if, and only if, their class's `outcome` is "unknown".

    Inheritance cannot say that. It would make a timeout a `StoreError`, and `NotConnected`, which is a `NodeDown`, an
    `OutcomeUnknown`. `except` ignores `__subclasscheck__`, and looks only at the method resolution order.
    """

    def mro(cls) -> list[type]:
        order = super().mro()
        if next(vars(kind)["outcome"] for kind in order if "outcome" in vars(kind)) != "unknown":
            return [kind for kind in order if kind is not OutcomeUnknown]
        if OutcomeUnknown not in order:
            order.insert(order.index(CallError) + 1, OutcomeUnknown)
        return order


class CallError(QuorateError):
    """A call gave no result."""

    outcome: ErrorOutcome = "unknown"
    outage = False  # in the subclasses that are an `OutcomeUnknown` too


class CallTimeout(CallError, metaclass=_CaughtByOutcome):
    """No reply in time. The outcome is unknown: the callee may still carry out the call.

    The `outcome` is "no" for a `CallRefused`, and for a call that still waited for an owner or a link, which is withdrawn.
    """


class CallRefused(CallTimeout, Busy):
    """The callee gets more calls than it can serve, so this one was not sent. Nothing happened: call again later, or less often.

    Refusals begin when a method's queue has grown for 1 to 2 s, and calls would no longer finish within their timeouts. From then on,
    the queue is kept short until the overload ends. A call without a timeout is never refused. This is no `OutcomeUnknown`.
    """

    outcome: ErrorOutcome = "no"


class NoProcess(CallError):
    """There is no such process. Nothing happened."""

    outcome: ErrorOutcome = "no"


class NodeDown(CallError, metaclass=_CaughtByOutcome):
    """The link to the callee's node was lost, or the caller's node is stopping.

    The outcome is unknown, unless this is a `NotConnected`.
    """


class CalleeExited(CallError, metaclass=_CaughtByOutcome):
    """The callee exited with `reason` while it handled the call. The outcome is unknown."""

    def __init__(self, message: str, reason: object = None) -> None:
        super().__init__(message)
        self.reason = reason


class CallCycle(CallError):
    """The call would have waited for itself. Nothing happened. `path` holds the processes of the cycle."""

    outcome: ErrorOutcome = "no"

    def __init__(self, message: str, path: tuple[object, ...] = ()) -> None:
        super().__init__(message)
        self.path = path


class NotCallable(CallError):
    """The process has no such public method, or has not begun it. Nothing happened.

    `reason` is "no method" if `method` is missing, "late" if the call's deadline had passed, and "no entity" if a call of
    `Entities.each` has found none. For other causes, such as wrong arguments, it is None.
    """

    outcome: ErrorOutcome = "no"

    def __init__(
        self, *args: object, reason: Literal["no method", "late", "no entity"] | None = None, method: str = ""
    ) -> None:
        super().__init__(*args)
        self.reason = reason
        self.method = method


class MailboxFull(Busy, CallError):
    """The mailbox of the process is full. Nothing happened: wait and call again."""


class TooManyProcesses(Busy, CallError):
    """The other node runs as many processes for this one as it allows. Nothing was started: wait and try again."""


class RemoteError(CallError):
    """The called method raised an exception, described by `type_name`, `text` and `traceback_text`.

    The outcome is "yes": the method ran until it raised. It is "unknown" if the exception is one of this library, which may
    be about a write in doubt, or about the delivery of the call itself. A value that a `Durable`'s model refuses is neither.
    """

    outcome: ErrorOutcome = "yes"

    def __init__(self, type_name: str, text: str, traceback_text: str = "") -> None:
        super().__init__(f"{type_name}: {text}" if text else type_name)
        self.type_name = type_name
        self.text = text
        self.traceback_text = traceback_text
        if str(type_name).startswith(
            ("quorate.core.", "quorate.consensus.", "quorate.registry.", "quorate.pools.")
        ) and not str(type_name).startswith("quorate.registry.models.unstorable."):
            self.outcome = "unknown"
        if type(self) is RemoteError and type_name == "quorate.registry.errors.StaleFence":
            self.__class__ = SaveInterrupted  # nodes send only the three texts


class SaveInterrupted(RemoteError, metaclass=_CaughtByOutcome):
    """The state store has refused a save, so the callee starts again. That interrupts a call, as `CalleeExited` does."""

    outcome: ErrorOutcome = "unknown"


class ResultLost(CallError):
    """The call was carried out, but its result is too large, or of a type that one of the two nodes does not export."""

    outcome: ErrorOutcome = "yes"


class HandlerExists(CallError):
    """The event manager already has a handler with that id. Nothing happened."""

    outcome: ErrorOutcome = "no"


class NoHandler(CallError):
    """The event manager has no such handler. Nothing happened."""

    outcome: ErrorOutcome = "no"


class SupervisorError(CallError):
    """A supervisor did not carry out a request."""

    outcome: ErrorOutcome = "no"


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

    outcome: ErrorOutcome = "no"

    def __init__(self, message: str, application: str = "", reason: object = None) -> None:
        super().__init__(message)
        self.application = application
        self.reason = reason


class LocalNameTaken(QuorateError):
    """Another process of this node has that name; `owner` is its pid."""

    outcome: ErrorOutcome = "no"

    def __init__(self, message: str, owner: object = None) -> None:
        super().__init__(message)
        self.owner = owner


class LinkError(QuorateError):
    """A connection to a peer could not be made. If it was `refused`, nothing listens at that address."""

    outcome: ErrorOutcome = "no"
    refused = False


class NotConnected(NodeDown, LinkError):
    """There is no link to the node, because it cannot be reached or a topology forbids it. Nothing was sent."""

    outcome: ErrorOutcome = "no"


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
