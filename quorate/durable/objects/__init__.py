"""`Durable`: a singleton or entity whose state is in a state store, and is saved before each reply.

The store has everything that a caller was told. So nothing has to be handed over, parked or reconciled.

The files of this folder run such an object. `runtime.py` owns its journal, mail, kept replies and reminders, and `entry.py` is the way
into its methods.
"""

from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from inspect import isasyncgenfunction
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Literal, TypeVar, overload

from quorate import lazy
from quorate.core import From
from quorate.core.servers.generators import Producer
from quorate.durable.models.schema import Schema
from quorate.durable.outbox.refusals import hook_of
from quorate.durable.transactions.blocks import transaction
from quorate.durable.transactions.messages import (
    StreamCommits,
)
from quorate.durable.transactions.parts import LIFE
from quorate.registry.objects.awaitables import Done, WithModel, coroutine_function
from quorate.registry.objects.singleton import (
    HANDED_OVER,
    Singleton,
    retire_now,
    save_checkpoint,
    state_to_save,
)
from quorate.registry.objects.versions import rollback_time

from .declaration import schema_of
from .entry import DurableCell, ways_in
from .runtime import DurableRuntime
from .typed_state import OVERTAKEN, declared_model, is_open

Model = TypeVar("Model", default=Any)
F = TypeVar("F", bound=Callable[..., Any])


def yields_unsaved(method: F) -> F:
    """Let a generator method of a `Durable` send its items without waiting for a save.

    Its changes are saved about a second after a `yield`, and before the stream ends. So after a crash, the caller may have items
    that the state lacks. Raises `TypeError` for anything but an async generator.
    """
    if not isasyncgenfunction(method):
        raise TypeError(f"@yields_unsaved is for async generator methods, not {method!r:.100}")
    method.__dict__["_quorate_yields_unsaved"] = True
    return method


class Durable(Singleton[Any], Generic[Model]):
    """A singleton or entity whose `state` is saved before each reply. The model is a dataclass or a pydantic model.

        class Wallet(quorate.Durable[Purse]):
            def pay(self, cents: int) -> None:
                self.state.cents -= cents

    * `state` is an instance of the model, and is changed in place. It is loaded before `take_over`.
    * A write is saved, or its message fails, also through a variable from an earlier message. `self.state = new` takes a copy.
      No other mutable constant may be put into the states of two objects.
    * Each message is one transaction, and so are `take_over` and callbacks such as `handle_info`. Any error undoes it, and the
      object goes on. Attributes other than `state` are not undone. See `quorate.commit` for a commit midway.
    * `cast`, `send`, `send_after`, `publish` and `retire` take effect with the commit.
    * While a message has changes, a call raises `RuntimeError`, unless its method is `@idempotent`.
    * `run`, jobs, tasks and `@reentrant` methods read what is committed. They change it in a `quorate.transaction()`.
    * Queued calls and casts of `def` methods share a commit, and fail together with it. So such a method may see changes that are
      not durable yet; its messages, publications and tasks wait for them. Use an `async def` method to act outside.
    * Arguments and replies are copies, also on one node.
    * `upgrade(self, old)` gets the stored fields as plain data in `old.state`, and changes or returns them.
    * A caller never learns of a change that is not durable. While the store is away, the reply waits. That includes a reply
      through `caller()`, which commits the changes of its own call so far.
    * A method begins when earlier commits are durable, with the exceptions above. `run`, jobs, tasks and `@reentrant` calls run beside
      other code, so they `await quorate.commit()` between reading the state and acting outside.
    * A generator's changes are saved before each item (see `yields_unsaved`). If its stream is closed between a change and the next
      `yield`, it has 30 s to get there. After that, the object starts again from the store.
    * An earlier owner cannot overwrite a later one. If the store refuses a write for good, the object crashes, and starts
      again from the store.
    * If the class was a `Singleton`, `take_over` gets its last checkpoint once. Copy it into `state` there.
    * If `retire` drops changes of other code, the other calls in progress raise `CalleeExited`. Those with a key are repeated.

    A class without a model can only be a base of other classes. To export or to call it raises `ConfigError`.

    A class that changes from `Durable` back to `Singleton` does not get `state`, which stays in the store.
    """

    once_for_s: ClassVar[float] = 86_400.0
    """For so many seconds, an object keeps the key and the reply of a call through `Ref.once`."""

    once_limit: ClassVar[int] = 100_000
    """While an object keeps so many keys, it refuses calls with new ones."""

    own_checkpoints: ClassVar[bool | Literal["formerly"] | None] = None
    """Says what a checkpoint is if no stored record does. A warning or an error asks for it.

    True: the class has made it, so `take_over` gets it at each start, and may change `state`. False: it is from the class's time as a
    `Singleton`, so `take_over` gets it only until the object has a state. A class with `hand_over` always counts as True.

    "formerly": the class has stopped making checkpoints. That is like False, even for a checkpoint that is recorded as its own.
    """

    roll_back_before: ClassVar[str | None] = None
    """Asks to undo the upgrades that a later `state_version` has made before this time, such as "2026-01-31T14:00:00Z".

    That drops what they have set, even if callers have read it. It works for an entity that has not changed since its upgrade, for
    `once_for_s`, and while no node has the later class. Without it, such an entity does not start, and the error has the line to add.
    """

    _quorate_cell_kind = DurableCell

    _quorate_runtime_kind = DurableRuntime
    if TYPE_CHECKING:
        _quorate_runtime: DurableRuntime  # pyright: ignore[reportIncompatibleVariableOverride]  # only `attach` assigns it

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        lazy.load(lazy.STORED_STATE)
        if cls.own_checkpoints not in (None, True, False, "formerly"):
            raise TypeError(
                f'{cls.__qualname__}.own_checkpoints must be True, False or "formerly", not {cls.own_checkpoints!r:.100}'
            )
        if getattr(cls, "refuses_after_commit", False):
            raise TypeError(
                f"{cls.__qualname__}.refuses_after_commit is gone. Delete it, and raise a declared error before the method's "
                "first commit: see `docs/rules-objects.md#saving-a-refusal`"
            )
        rollback_time(cls)  # raises
        for setting in ("once_for_s", "once_limit"):
            if type(value := getattr(cls, setting)) not in (int, float) or not value > 0:
                raise TypeError(f"{cls.__qualname__}.{setting} must be a number over 0, not {value!r:.100}")
        cls._quorate_model = model = declared_model(cls, Durable)
        schema = None if model is None or is_open(model) else Schema(model)
        raw = {name: one for name, one in cls._quorate_methods.items() if one is not Durable.retire}
        cls._quorate_set_methods(ways_in(raw, hook_of(cls)))
        cls._quorate_description = replace(
            cls._quorate_description,
            methods=cls._quorate_methods,
            starts_plainly=False,
            checkpoint_version=0,  # `state_version` is that of `state`
            durable=True,
            prepares=cls._quorate_description.runs or cls.take_over is not Singleton.take_over,
            schema=schema,
        )

    @classmethod
    def _quorate_require_complete(cls) -> None:
        schema_of(cls)

    @property
    def state(self) -> Model:
        """The instance of the model."""
        runtime = self._quorate_runtime
        if runtime.conversion is not None:
            runtime.conversion.state_used()
        if runtime.journal is None:
            runtime.loaded()  # raises
        if runtime.mail is not None and runtime.mail.sender.has_deleted:
            runtime.require_state()
        assert runtime.model is not None
        state: Model = runtime.model.instance()
        return state

    @state.setter
    def state(self, new: Model) -> None:
        runtime = self._quorate_runtime
        runtime.require_state()
        runtime.loaded().require_writer("self.state = ...")
        assert runtime.model is not None
        if runtime.conversion is not None:
            runtime.conversion.state_used()
        runtime.model.replace(new)

    @coroutine_function
    def checkpoint(self, state: Any = HANDED_OVER) -> Coroutine[Any, Any, None]:
        """See `Singleton.checkpoint`. It is separate from `self.state`, and `take_over` gets it at each start."""

        async def save() -> None:
            await self._quorate_runtime.checkpoint(state_to_save(self, state), partial(save_checkpoint, self))

        return self._quorate_runtime.to_await("checkpoint", save())

    @overload
    def retire(self: WithModel) -> Done: ...
    @overload
    def retire(self) -> Coroutine[Any, Any, None]: ...
    @coroutine_function
    def retire(self: Any) -> Coroutine[Any, Any, None]:  # pyright: ignore[reportIncompatibleMethodOverride]  # `Done` is no native coroutine
        """See `Singleton.retire`. In a transaction, `await` is optional.

        There, the deletion happens at the commit, so an error before that calls it off. Elsewhere, it waits for its turn, and also
        deletes what is saved meanwhile. So if the state decides, read it and retire inside one `quorate.transaction()`.
        """
        runtime: DurableRuntime = self._quorate_runtime
        journal = runtime.journal
        if journal is None:
            return runtime.to_await("retire", retire_now(self))
        if (one := journal.writer()) is not None:
            runtime.require_may_retire()
            one.retires = True
            return Done()
        journal.refuse_left_behind("retire")

        async def in_transaction() -> None:
            view: Any = journal.view
            before = view.overtaken()
            async with transaction():
                await Durable.retire(self)
                if view.overtaken() > before:
                    journal.host.warn(OVERTAKEN, loss=True)

        return runtime.to_await("retire", in_transaction())

    # What `core` asks of a server

    def _quorate_caller(self) -> From[Any]:
        return self._quorate_runtime.caller(super()._quorate_caller())

    def _quorate_stream(self, method: object, producer: Producer) -> None:
        saves = not hasattr(method, "_quorate_yields_unsaved")
        commits = StreamCommits(self._quorate_runtime.loaded(), producer, self.fence, saves=saves)
        producer.prepare = commits.prepare
        if not hasattr(method, "_quorate_reentrant"):
            producer.is_midway = commits.is_midway

    def _quorate_life(self) -> int:
        return int(self._quorate_runtime.loaded().parts.get(LIFE) or -self.fence)
