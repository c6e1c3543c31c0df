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
    """The cookie is missing, unreadable or an unexpanded `$NAME`, or other users can read its file.

    Put a long random cookie into a plain text file, and run `chmod 600` on the file. See `docs/security.md#the-cookie`.
    """


class DataDirError(ConfigError):
    """This node cannot use the data directory. The message says why, and what to do."""


class EncodeError(QuorateError):
    """A value cannot be sent or stored. `error.path` names the offending part, as in `args[1].socket`.
    The text of the error leaves out the keys of a state, because they may be secret.

    Use a type that can be sent: see `docs/processes.md#what-can-be-sent-between-nodes`. In a model, a value must fit its field.
    """

    outcome: ErrorOutcome = "no"

    def __init__(self, message: str, path: str = "") -> None:
        super().__init__(message)
        self.path = path


class TooLarge(QuorateError):
    """A value or a frame has `error.size_bytes`, which is over the limit `error.limit_bytes`.

    Split the value, or make it smaller. For all limits, see `docs/limits.md`.

    The subclass `RowRefused` means that the database has refused a row. Change the key or the value, or else your index, constraint
    or trigger: see `docs/rules-stores.md#a-row-that-the-database-refuses`.
    """

    outcome: ErrorOutcome = "no"

    def __init__(self, message: str, *, size_bytes: int = 0, limit_bytes: int = 0) -> None:
        super().__init__(message)
        self.size_bytes = size_bytes
        self.limit_bytes = limit_bytes


class Busy(QuorateError):
    """A queue is full, such as a link's send queue or the receiver's mailbox. The message was not sent.

    Wait, and send it again. For the sizes, see `docs/limits.md#limits-of-queues`.
    """

    outcome: ErrorOutcome = "no"


class DecodeError(QuorateError):
    """Bytes from a peer or a file are invalid, or have a type that this node does not export.

    If you have renamed a type, export it with its former name: see `docs/data.md#renaming-a-class`. If a stored state does not fit
    its model, upgrade the state: see `docs/data.md#versions`.
    """

    outcome: ErrorOutcome = "no"


class StoreError(QuorateError):
    """The coordination store did not carry out an operation. This is the base class of the store's errors.

    If PostgreSQL or SQLite refuses the node, as for a wrong password, the traceback names the subclass `DatabaseProblem`.
    """

    __module__ = "quorate.consensus.errors"  # a part of the name by which other nodes know the class
    outcome: ErrorOutcome = "no"


class OutcomeUnknown(StoreError):
    """A request was sent, but no reply arrived. **The operation may have happened, or may still happen.**

    Registrations and look-ups are safe to retry.

    The store raises this class itself. `except OutcomeUnknown` also catches the errors of a call whose outcome may be unknown,
    although `except StoreError` does not catch them:

    * `CalleeExited` and `SaveInterrupted`;
    * any `NodeDown` except `NotConnected`;
    * any `CallTimeout` except `CallRefused`. If its call was withdrawn, its `outcome` is `"no"`.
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
    """A call gave no result. This is the base class of the errors of calls."""

    outcome: ErrorOutcome = "unknown"
    outage = False  # in the subclasses that are an `OutcomeUnknown` too


class CallTimeout(CallError, metaclass=_CaughtByOutcome):
    """No reply arrived in time. The outcome is unknown: **the callee may still carry out the call.**

    To wait longer, use `ref.within(15)`. That allows 15 s, which is enough for a takeover with the default preset.

    A call that still waits on the caller's node, for an owner or for a link, is *withdrawn*. It never runs, and `error.outcome` is
    `"no"`, as it is for a `CallRefused`. A call in a mailbox, or in the send queue of an open link, is not withdrawn.
    """


class CallRefused(CallTimeout, Busy):
    """The callee or the caller's node is overloaded, so the call was not sent. Nothing happened.

    Call again later, or less often. A web application can answer with a 503: see `docs/integrations.md#web-applications`. Catch
    `CallRefused` before its base classes, `CallTimeout` and `Busy`. `except OutcomeUnknown` does not catch it.

    Refusals begin when a method's queue has grown for 1 to 2 s, and calls would no longer finish within their timeouts. From then
    on, the queue is kept short until the overload ends. A call without a timeout is never refused.
    """

    outcome: ErrorOutcome = "no"


class NoProcess(CallError):
    """There is no such process. Nothing happened.

    The process has exited, the name has no owner, the singleton was removed, or a node is stopping. Look the process up again, or
    use a reference that follows the name: see `docs/rules-names.md#messages-to-a-name`.
    """

    outcome: ErrorOutcome = "no"


class NodeDown(CallError, metaclass=_CaughtByOutcome):
    """The link to the callee's node was lost during the call, or the caller's node is stopping.

    **The outcome is unknown,** unless the error is a `NotConnected`. A call of an object's `@idempotent` method is repeated up to
    five times before it raises this error: see `docs/objects.md#calls`.
    """


class CalleeExited(CallError, metaclass=_CaughtByOutcome):
    """The callee exited while it handled the call, and `error.reason` says why. **The outcome is unknown.**

    A callee can also end because its node has lost its session, or because it moves: see `docs/rules-objects.md#moves`.
    """

    def __init__(self, message: str, reason: object = None) -> None:
        super().__init__(message)
        self.reason = reason


class CallCycle(CallError):
    """Processes or objects were waiting for each other, and this call was refused to end the deadlock. Nothing happened.

    `error.path` holds the processes of the cycle. Replace one call with `cast`, or with `after_save` (see `docs/outbox.md`). Or
    mark the waiting method `@quorate.reentrant`.

    A deadlock normally ends within a second, also across nodes. A deadlock that involves a lock, an event, a queue or a deferred
    reply ends only by a timeout.
    """

    outcome: ErrorOutcome = "no"

    def __init__(self, message: str, path: tuple[object, ...] = ()) -> None:
        super().__init__(message)
        self.path = path


class NotCallable(CallError):
    """The process has no such public method, the arguments do not fit, or the process did not begin the call. Nothing happened.

    Check that both nodes have the same version of the class.

    `error.reason` is "no method" if the method `error.method` is missing, "late" if the call's deadline had passed, and "no entity"
    if a call of `Entities.each` has found no entity. For other causes, such as wrong arguments, it is None.
    """

    outcome: ErrorOutcome = "no"

    def __init__(
        self, *args: object, reason: Literal["no method", "late", "no entity"] | None = None, method: str = ""
    ) -> None:
        super().__init__(*args)
        self.reason = reason
        self.method = method


class MailboxFull(Busy, CallError):
    """The callee's mailbox is full. Nothing happened: wait, and call again.

    See `docs/rules-processes.md#mailboxes`.
    """


class TooManyProcesses(Busy, CallError):
    """This node has started as many processes on the other node as the other node allows. Nothing was started.

    Wait, and try again. For the limit, see `docs/limits.md#limits-on-a-peer`.
    """


class RemoteError(CallError):
    """**The method ran,** and raised an exception. `error.type_name`, `error.text` and `error.traceback_text` describe it.

    To give the caller the exception itself, declare its class with `@raises`: see `docs/processes.md#servers`.

    The outcome is `"yes"`, because the method ran until it raised. But it is `"unknown"` for most of Quorate's own exceptions. Such
    an exception may concern a write that is in doubt, or the delivery of the call itself. If a `Durable`'s model has refused a
    value, neither is the case, so the outcome is `"yes"`.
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
    """The callee's save has failed with `StaleFence`, so the callee starts again. **The outcome is unknown.**

    The restart interrupts the call, as with `CalleeExited`. Both `except RemoteError` and `except OutcomeUnknown` catch this error.
    """

    outcome: ErrorOutcome = "unknown"


class ResultLost(CallError):
    """**The call was carried out,** but its result is too large, or has a type that one of the two nodes does not export.

    Annotate the type of the result, or make the result smaller. A resumed stream can also raise this error, if its items have
    changed: see `docs/outbox.md#continuing-a-stream-after-a-crash`.
    """

    outcome: ErrorOutcome = "yes"


class HandlerExists(CallError):
    """The event manager already has a handler with that id. Nothing happened."""

    outcome: ErrorOutcome = "no"


class NoHandler(CallError):
    """The event manager has no such handler. Nothing happened. If the handler has crashed, the log says so."""

    outcome: ErrorOutcome = "no"


class SupervisorError(CallError):
    """A supervisor did not carry out a request. This is the base class of the errors of supervisors."""

    outcome: ErrorOutcome = "no"


class ChildStartFailed(SupervisorError):
    """The child `error.child` could not be started, and `error.reason` says why.

    If the reason is an exception, it is also the `__cause__`. Everything that was started together with the child has been stopped
    again.
    """

    def __init__(self, message: str, child: object = None, reason: object = None) -> None:
        super().__init__(message)
        self.child = child
        self.reason = reason


class ChildExists(SupervisorError):
    """The supervisor already has a child with that id. Nothing happened.

    `error.pid` is that child's pid, or None if the child is stopped.
    """

    def __init__(self, message: str, pid: object = None) -> None:
        super().__init__(message)
        self.pid = pid


class ChildRunning(SupervisorError):
    """The child is running, or is being restarted. Nothing happened: terminate the child first.

    `error.pid` is the child's pid, or None during a restart.
    """

    def __init__(self, message: str, pid: object = None) -> None:
        super().__init__(message)
        self.pid = pid


class NoSuchChild(SupervisorError):
    """The supervisor has no such child. Nothing happened."""


class TooManyChildren(SupervisorError):
    """A dynamic supervisor already has `max_children` children. Nothing happened."""


class ApplicationFailed(QuorateError):
    """An application could not be started, or has exited without being stopped. `error.reason` says why.

    See `docs/processes.md#applications`.
    """

    outcome: ErrorOutcome = "no"

    def __init__(self, message: str, application: str = "", reason: object = None) -> None:
        super().__init__(message)
        self.application = application
        self.reason = reason


class LocalNameTaken(QuorateError):
    """Another process of this node has that local name. `error.owner` is its pid."""

    outcome: ErrorOutcome = "no"

    def __init__(self, message: str, owner: object = None) -> None:
        super().__init__(message)
        self.owner = owner


class LinkError(QuorateError):
    """A connection to a peer could not be made, or this node cannot listen. This is the base class of the errors of links.

    Check that the other node runs at that address, or that this node's port is free. If `error.refused` is true, nothing listens at
    the peer's address.
    """

    outcome: ErrorOutcome = "no"
    refused = False


class NotConnected(NodeDown, LinkError):
    """There is no link to the node, because it cannot be reached or a topology forbids the link. Nothing was sent.

    Catch `NotConnected` before its base class `NodeDown`. For topologies, see `docs/security.md#who-links-with-whom`.
    """

    outcome: ErrorOutcome = "no"


class LinkForbidden(LinkError):
    """The topology of this node or of the peer forbids a link between them. See `docs/security.md#who-links-with-whom`."""


class CookieMismatch(LinkError):
    """The peer has a different cookie. See `docs/security.md#the-cookie`."""


class TLSMismatch(LinkError):
    """Only one side uses TLS, or a certificate was refused.

    Give both sides certificates of the same CA: see `docs/security.md#tls`.
    """


class VersionMismatch(LinkError):
    """The two nodes have no protocol version in common. Upgrade the older node."""


class NameInUse(LinkError):
    """A running node with that name is already connected."""


class OtherCluster(LinkError):
    """The peer belongs to another cluster.

    Check the arguments `voters` and `cluster`. A node that once ran alone needs an empty data directory to join. Keep the old
    directory, because the cluster does not get its states.

    `error.cluster` is the id of the other cluster. `error.led` says whether that cluster had a leader when this node last dialled
    it.
    """

    def __init__(self, message: str, cluster: bytes = b"", led: bool = False) -> None:
        super().__init__(message)
        self.cluster = cluster
        self.led = led


class HandshakeFailed(LinkError):
    """The peer disconnected, did not reply in time, or sent an invalid handshake."""
