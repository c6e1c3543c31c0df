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
    """The base class of the errors about names and singletons, except `LocalNameTaken`."""

    outcome: ErrorOutcome = "no"


class NameTaken(RegistryError):
    """Another process owns the name, so nothing was registered.

    `error.name` is the name, `error.owner` is that process, and `error.fence` is the fence of its claim. Use that process, or
    register with `wait=True` to get the name after it. You can also replace it: see `docs/rules-names.md#replacing-an-owner`.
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
    """The process no longer owns the name or the singleton, usually because its node was paused or cut off.

    The process must stop acting as the owner: see `docs/names.md#when-a-claim-is-lost`. Operations that need the claim raise this
    error. It is also the exit reason, or the message, that notifies the owner of the loss.

    `error.name` is the name, and `error.fence` is the fence with which the process held it. `error.owner` is the process that owns
    the name now, if that is known.

    The outcome is `"no"`, with two exceptions. It is `"unknown"` for the block of a lock (see `docs/names.md#locks`). It is also
    `"unknown"` if an earlier attempt to write a stored state or a reminder got no reply.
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
    """The process has lost its name to another process, `error.owner`.

    Either that process has taken the name with `replace=True`: see `docs/rules-names.md#replacing-an-owner`. Or both processes had
    the same available name, and the other one has won the conflict: see `docs/names.md#available-names`.

    As an exit reason, this error is no failure. A supervisor does not restart a transient child for it, and does not count the
    restart of a permanent child. If the restarted child exits with `NameTaken`, it is restarted with growing delays. Those restarts
    do not count either.
    """

    orderly = True


class OwnerTimeout(CallTimeout, OutcomeUnknown):
    """The owner of a name has not replied in time. It may still carry out the call.

    This is the `CallTimeout` of a call through `node.named(...)`.
    """


class OwnerUnreachable(NodeDown, OutcomeUnknown):
    """The link to the owner of a name was lost during a call. The owner may have carried out the call.

    This is the `NodeDown` of a call through `node.named(...)`.
    """


class OwnerExited(CalleeExited, OutcomeUnknown):
    """The owner of a name exited while it handled a call, and `error.reason` says why.

    This is the `CalleeExited` of a call through `node.named(...)`.
    """


class NotLocal(RegistryError):
    """The process `error.pid` is dead, or belongs to another node. A node registers only its own live processes."""

    def __init__(self, message: str, pid: Pid) -> None:
        super().__init__(message)
        self.pid = pid


class SingletonError(RegistryError):
    """A request about a singleton or an entity has failed. This is the base class of their errors, except `Retry`."""


class NotASingleton(SingletonError):
    """The class is not a `Singleton`, is missing from this node's `exports`, or cannot be used in this way.

    For example, a class with jobs cannot be used for entities. Fix the program.
    """


class SingletonOverloaded(SingletonError, MailboxFull):
    """Too many messages wait on this node for the singleton's owner. Nothing happened: wait, and call again."""


class DoesNotStart(SingletonError, CallError):
    """The singleton or entity has failed to start several times in a row. The call was not handled.

    The message names the cause, and says when the start is tried again. Fix the cause, and then call again: see
    `docs/rules-objects.md#failed-starts`.

    Quorate itself refuses a start in these cases. The message then has a line to add to the class:

    * `name=`, if a class may have been renamed: see `docs/data.md#renaming-a-class`.
    * an alias, if a field may have been renamed: see `docs/data.md#changing-a-model`.
    * `roll_back_before`, if the start would undo an upgrade: see `docs/data.md#roll-an-upgrade-back`.
    * `own_checkpoints`, if the start could copy a checkpoint over later changes: see
      `docs/upgrading.md#checkpoints-of-a-durable`.
    """


class KeyReused(SingletonError, CallError):
    """The key of the call was used before, with another method or other arguments. Nothing happened.

    Use a new key for each distinct call: see `docs/objects.md#calls-with-a-key`.
    """


class TooManyKeys(SingletonError, Busy, CallError):
    """The object has reached its limit of keys or saved replies of `ref.once`, and none has expired. Nothing happened.

    Raise the class's `once_limit`, or lower its `once_for_s`.
    """


class OutboxFull(SingletonError, Busy):
    """The object's outbox has reached its limit of unsent messages or bytes. `after_save` has added nothing.

    Find out why the messages are not delivered: see `docs/troubleshooting.md#a-message-is-not-delivered`. For the limit, see
    `docs/limits.md#limits-of-objects`.
    """


class PartlyDone(SingletonError, CallError):
    """A call with a key, or a message of an outbox, saved a part of its changes, and then failed or ended without a reply.

    It is not run again. Read the object's state to find out what was saved: see `docs/rules-objects.md#how-a-method-ends`.
    """

    outcome: ErrorOutcome = "yes"


class Retry(RegistryError):
    """Your method raises this error after an expected failure, to have its reminder or its message of `Ref.after_save` repeated.

    The uncommitted changes of the state are undone, and the method runs again after a growing delay. An object with `hand_over` restarts
    for that, if the state has changed. No traceback is logged.
    To decide when to give up, look at `delivery_attempt()`. See `docs/rules-objects.md#how-a-method-ends`.

    In a call or a cast, `Retry` is an exception like any other.
    """


class StateUnavailable(SingletonError):
    """A `Durable` singleton or entity does not start, because its state cannot be loaded. Its callers get `DoesNotStart`.

    The state store does not reply, lacks the state, or belongs to another cluster. Check the database, and check that all nodes
    have the same `states` and the same cluster. If the other cluster or the state is gone for good, run `quorate accept-states`.
    See `docs/stores.md#accepting-a-database`.
    """


class IncompleteListing(SingletonError):
    """Some shards have not answered `node.entities(...)`, so the class may have more entities than those in `error.found`.

    `error.missing` has the reason for each such shard, by its number. (The API calls a shard a `partition`.) Ask again.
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
    """The state store has refused a write, because it has seen a later owner's fence, or has lost confirmed writes.

    This attempt has stored nothing, and the object restarts from what the state store has. But if an earlier attempt at the same
    write got no reply, that attempt may have happened, and the outcome is `"unknown"`. So read the state before you repeat the
    call. See `docs/rules-stores.md#a-database-that-loses-writes`.
    """


class SingletonConflict(SingletonError):
    """A singleton, perhaps of another class, has the name.

    Use that singleton, or choose another name. In a look-up, give the `Name` that singleton's class. If you have renamed the class,
    export it with its former name: see `docs/data.md#renaming-a-class`.
    """
