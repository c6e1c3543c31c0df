"""The errors of `quorate.registry`, a branch of the tree in `core/errors.py`.

QuorateError
└── RegistryError
    ├── NameTaken           a process owns the name: use that process, or retry after it has exited
    ├── ClaimLost           the process no longer owns the name (or the singleton): stop acting as its owner
    │   └── ConflictLost    two processes had an available name, and the other one keeps it
    ├── NotLocal            a node registers only its own processes: register it on the process's own node
    ├── Retry               a method raises it, so that its reminder or its message of an outbox is repeated
    └── SingletonError
        ├── NotASingleton   the class is not a `Singleton`, or is not exported under that name
        ├── DoesNotStart    the singleton fails at each start: fix the cause given in the message
        ├── SingletonOverloaded (also a MailboxFull) too many messages wait for its owner; nothing happened
        ├── KeyReused       (also a CallError) the key of a call was used with other arguments; nothing happened
        ├── TooManyKeys     (also a Busy and a CallError) the object keeps no more keys of calls; nothing happened
        ├── OutboxFull      (also a Busy) the object has too many unsent messages; nothing was added
        ├── PartlyDone      (also a CallError) a call with a key has saved a part of its changes, and has no reply
        ├── StateUnavailable    the state store does not reply, lacks the state, or is another cluster's: see the message
        ├── IncompleteListing   some partitions of entities have not answered: see `missing`, and ask again
        ├── StaleFence      the state store has a later owner, or has lost writes; nothing was stored
        └── SingletonConflict   a singleton (perhaps of another class) has the name

A call through `Node.named` whose outcome is unknown raises `OwnerTimeout`, `OwnerUnreachable` or `OwnerExited`. Each is
the error that any other `Ref` raises in that case, and also a `StoreError`.
"""

from quorate.consensus import OutcomeUnknown
from quorate.core import (
    Busy,
    CalleeExited,
    CallError,
    CallTimeout,
    MailboxFull,
    NodeDown,
    Pid,
    QuorateError,
)
from quorate.core.errors import ErrorOutcome


class RegistryError(QuorateError):
    """Base class of the errors that the registry raises."""

    outcome: ErrorOutcome = "no"


class NameTaken(RegistryError):
    """Another process, `owner`, has `name`, so nothing was registered. `fence` is the fence of that process's claim.

    Use that process, or register with `wait=True` to get the name after it.
    """

    name_taken = True

    def __init__(self, name: object, owner: Pid, fence: int, advice: str = "") -> None:
        since = f" (fence {fence})" if fence else ""
        super().__init__(
            f"the name {name!r} is already registered to {owner}{since}{advice and '. '}{advice}"
        )
        self.name = name
        self.owner = owner
        self.fence = fence


class ClaimLost(RegistryError):
    """The process no longer owns `name`, which it held with `fence`. It must stop acting as the owner.

    Operations that need the claim raise this error. It is also the exit reason, or the message, that notifies
    the owner of the loss. `owner` is the process that owns the name now, if known.

    The outcome is "no", but "unknown" if an attempt to write a stored state or a reminder had got no reply before.
    """

    outage = True
    _quorate_internal = True  # as a message, it is exempt from mailbox limits

    def __init__(self, name: object, fence: int, owner: Pid | None = None) -> None:
        since = f"{owner} owns the name now" if owner is not None else "stop acting as its owner"
        fenced = f" with fence {fence}" if fence else ""
        super().__init__(f"the claim to {name!r}{fenced} is lost: {since}")
        self.name = name
        self.fence = fence
        self.owner = owner

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ClaimLost) and (self.name, self.fence) == (other.name, other.fence)

    def __hash__(self) -> int:
        return hash((ClaimLost, self.fence))


class ConflictLost(ClaimLost):
    """`owner` has taken `name` with `replace=True`; or both processes had this available name, and `owner` keeps it.

    As an exit reason it is no failure: a transient child is not restarted, and the restart of a permanent one does not count.
    If the restarted child exits with `NameTaken`, it is restarted with growing delays, which does not count either.
    """

    orderly = True


class OwnerTimeout(CallTimeout, OutcomeUnknown):
    """The owner of a name has not replied in time. It may still carry out the call."""


class OwnerUnreachable(NodeDown, OutcomeUnknown):
    """The link to the owner of a name was lost during a call. It may have carried out the call."""


class OwnerExited(CalleeExited, OutcomeUnknown):
    """The owner of a name exited with `reason` while it handled a call."""


class NotLocal(RegistryError):
    """The process `pid` belongs to another node, or is dead. A node registers only its own live processes."""

    def __init__(self, message: str, pid: Pid) -> None:
        super().__init__(message)
        self.pid = pid


class SingletonError(RegistryError):
    """A request about a singleton failed."""


class NotASingleton(SingletonError):
    """The class is not a `Singleton`, or this node has not exported it. Fix the program."""


class SingletonOverloaded(SingletonError, MailboxFull):
    """Too many messages wait on this node for the owner of the singleton. Nothing happened: wait and call again."""


class DoesNotStart(SingletonError, CallError):
    """The singleton failed to start several times in a row, with the error in the message. The call was not handled.

    The message says when the start is tried again. Fix the cause, then call again.
    """


class KeyReused(SingletonError, CallError):
    """The key of a call was used before, with another method or other arguments. Nothing happened: use one key for each call."""


class TooManyKeys(SingletonError, Busy, CallError):
    """The object keeps as many keys of calls as its class allows, and none has expired. Nothing happened."""


class OutboxFull(SingletonError, Busy):
    """The outbox of the object has 10,000 unsent messages, or 16 MiB. `after_save` has added nothing."""


class PartlyDone(SingletonError, CallError):
    """A call with a key has ended without a reply, after a part of its changes was saved. It is not run again."""

    outcome: ErrorOutcome = "yes"


class Retry(RegistryError):
    """Raise it after an expected failure, in a method that runs for a reminder or for `Ref.after_save`.

    The uncommitted changes of the state are undone, and the method runs again after a growing delay. The object goes on, and no
    traceback is logged. To give up, look at `delivery_attempt()`. In a call or a cast, it is an exception like any other.
    """


class StateUnavailable(SingletonError):
    """A `Durable` singleton or entity does not start, because its state cannot be loaded. Its callers get `DoesNotStart`."""


class IncompleteListing(SingletonError):
    """Some partitions have not answered, so the class may have more entities than the `found` ones.

    `missing` says why, by the number of each partition.
    """

    def __init__(self, kind: str, missing: dict[int, str], found: int) -> None:
        numbers = ", ".join(map(str, list(missing)[:5])) + ", ..." * (len(missing) > 5)
        which = (
            f"partition {numbers} is" if len(missing) == 1 else f"{len(missing)} partitions ({numbers}) are"
        )
        reasons = "; ".join(list(dict.fromkeys(missing.values()))[:3])
        super().__init__(
            f"the answer about the entities of {kind} is incomplete, because {which} missing: {reasons}"
        )
        self.kind = kind
        self.missing = missing
        self.found = found


class StaleFence(SingletonError):
    """The state store has refused a write, because it has a higher fence, or has lost earlier writes.

    Nothing was stored. The outcome is "unknown" if an earlier attempt at this write had got no reply.
    """


class SingletonConflict(SingletonError):
    """A singleton, perhaps of another class, has the name. Use that singleton, or choose another name."""
