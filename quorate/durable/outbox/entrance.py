"""`Ref.after_save`: checks a message while its sender can still fail, and adds it to the outbox of the running code."""

from collections.abc import Callable
from inspect import isasyncgenfunction, isgeneratorfunction
from types import FunctionType, MethodType
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakKeyDictionary, WeakSet

from quorate.core import GenServer, TooLarge
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.signatures import signature
from quorate.registry.description import Description, description_of
from quorate.registry.records.addresses import Address, describe, is_entity
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import entities_partition, partition_named
from quorate.registry.routing.outbox_calls import DELIVER, REFUSED

if TYPE_CHECKING:
    from quorate.durable.transactions.journal import Journal

    from .mail import Mail

ARGUMENTS_LIMIT_BYTES = 256 * 1024


class Mailer(Protocol):
    """The runtime of a `Durable`."""

    description: Description

    def need_mail(self) -> "Mail": ...


class Entrance:
    """That of one node."""

    def __init__(self, kernel: Kernel, directory: Directory, identity: Callable[[str], str]) -> None:
        """`identity(name)` is the name under which the entities of a class are stored."""
        self._kernel = kernel
        self._directory = directory
        self._identity = identity
        # By method: the number of positional arguments, and the keywords, of its last message. Checking a signature is slow.
        self._shapes = WeakKeyDictionary[Callable[..., object], tuple[object, ...]]()
        self._readable = WeakSet[object]()  # the methods whose errors an `on_refused` can read

    def after_save(self, to: Address, method: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        from quorate.durable.transactions.messages import detached_arguments

        journal = self._sender()
        runtime: Mailer = journal.host  # type: ignore[assignment]  # `transactions` knows no outbox
        method = method.__func__ if isinstance(method, MethodType) else method
        name = self._checked(method, args, kwargs)
        to, is_exported = self._receiver(to, name)
        has_hook = REFUSED in runtime.description.methods
        if has_hook and method not in self._readable:
            from .refusals import require_readable_errors

            require_readable_errors(self._kernel.exports, method)
            self._readable.add(method)
        # In both cases, a node with these exports may have to read the arguments after a restart.
        arguments = journal.codec.encode_call(
            *detached_arguments(journal, args, kwargs), stored=has_hook or is_exported
        )
        if (size_bytes := len(arguments)) > ARGUMENTS_LIMIT_BYTES:
            raise TooLarge(
                f"the arguments of {name} have {size_bytes:,} bytes, and after_save takes {ARGUMENTS_LIMIT_BYTES:,}, so nothing "
                "was added. Keep the data in a state or a file, and send its key",
                size_bytes=size_bytes,
                limit_bytes=ARGUMENTS_LIMIT_BYTES,
            )
        sender = runtime.need_mail().sender
        sender.require_room(size_bytes)
        sender.add(to, name, arguments)

    def _sender(self) -> "Journal":
        from quorate.durable.transactions.journal import running_journal

        journal = running_journal()
        if journal is None or self._kernel.find(journal.host.pid) is None:
            raise RuntimeError(
                "after_save saves a message with the state of a running Durable, and this code belongs to none, so nothing was "
                "sent. Use it from take_over on; elsewhere, use `await ref.once(key).call(...)` or ref.cast(...)"
            )
        if journal.retired is not None or journal.closed:
            raise RuntimeError(
                f"{journal.host} has retired or stopped, so nothing was sent. Call after_save before retire(), and not in terminate"
            )
        journal.require_writer("after_save")
        return journal

    def _checked(self, method: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        """Returns the name of the method."""
        if not isinstance(method, FunctionType):
            raise TypeError(
                f"the first argument must be a method, as in ref.after_save(Wallet.credit, 5), not {method!r:.100}"
            )
        name, shape = method.__name__, (len(args), *kwargs)
        if self._shapes.get(method) == shape:
            return name
        if name[0] in "_<" or isasyncgenfunction(method) or isgeneratorfunction(method):
            raise TypeError(
                f"after_save needs a public method that is no generator, not {method.__qualname__}"
            )
        try:  # a decorator may supply arguments of the function that it wraps
            signature(method, follow_wrapped=False).bind(None, *args, **kwargs)
            signature(method).bind_partial(None, *args, **kwargs)
        except TypeError as error:
            raise TypeError(f"after_save({method.__qualname__}, ...): {error}; nothing was sent") from None
        self._kernel.exports.infer(method)
        self._shapes[method] = shape
        return name

    def _receiver(self, to: Address, method: str) -> tuple[Address, bool]:
        """The address to store, and whether this node exports the receiver's class.

        The address is the same under each name of a class, because messages keep their order by it.
        """
        if is_entity(to):
            name = partition_named(to[0]).kind
            if to[0] not in self._directory.owners and (identity := self._identity(name)) != name:
                to = entities_partition(identity, to[1]), to[1]
        else:
            spec = self._directory.spec(to[1] or to[0])
            name = "" if spec is None else spec.kind
        kind = self._kernel.exports.startable(name)
        if (
            isinstance(kind, type)
            and issubclass(kind, GenServer)
            and method + DELIVER not in description_of(kind).methods
        ):
            raise TypeError(
                f"{describe(to)} has no public method {method!r}, so nothing was sent; name one of {kind.__qualname__}"
            )
        return to, kind is not None
