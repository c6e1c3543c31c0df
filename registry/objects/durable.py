"""`Durable`: a singleton or entity whose state is in a state store, and is saved before each reply.

The store has everything that a caller was told. So nothing has to be handed over, parked or reconciled.
"""

from asyncio import Future, Lock, Task
from collections.abc import Callable, Coroutine, Generator
from contextlib import contextmanager, suppress
from functools import partial, wraps
from inspect import isasyncgenfunction, isawaitable, iscoroutinefunction
from types import CoroutineType
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar, overload

from quorate.core import CalleeExited, CallError, Exit, From, Request, TooLarge, current_log
from quorate.core.processes.crash_report import report_failure
from quorate.core.processes.turns import TurnWait
from quorate.core.scheduling.output_gate import OUTPUT_GATE
from quorate.core.scheduling.task_driver import awaiting
from quorate.core.scheduling.withheld import Withheld
from quorate.core.servers.control import SystemTask
from quorate.core.servers.generators import Producer
from quorate.registry.due import rows as reminder_rows
from quorate.registry.due.agenda import Agenda
from quorate.registry.due.delivery import Due, remind
from quorate.registry.due.own_writes import OwnWrites
from quorate.registry.due.row_reminders import RowReminders
from quorate.registry.due.state_reminders import StateReminders
from quorate.registry.due.waker import WAKE
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import LOGGER
from quorate.registry.models.schema import Schema
from quorate.registry.outbox.delivery import Delivery
from quorate.registry.outbox.mail import Mail, are_remains, has_mail
from quorate.registry.outbox.methods import methods_for
from quorate.registry.outbox.protocol import REFUSED
from quorate.registry.outbox.refusals import hook_of
from quorate.registry.routing.messages import DELETE, RECONCILE, REMINDER
from quorate.registry.routing.once import ONCE
from quorate.registry.states.remains import DORMANT, LEFT
from quorate.registry.transactions.blocks import transaction
from quorate.registry.transactions.callers import SavedCaller
from quorate.registry.transactions.journal import EXCLUSIVE, Journal
from quorate.registry.transactions.listener import ObjectListener
from quorate.registry.transactions.messages import (
    Method,
    StreamCommits,
    Unsaved,
    detached_arguments,
    handle,
    handle_eagerly,
    handle_plainly,
    invoke,
    is_plain,
    kind_of,
    result_of,
    runs_ahead,
)
from quorate.registry.transactions.outputs import GATE
from quorate.registry.transactions.parts import LIFE, VERSION
from quorate.registry.transactions.transaction_machine import Transaction

from .awaitables import Awaited, Done, WithModel, coroutine_function
from .conversion import Conversion, make_checkpoint, mark_of, own_mark, save_mark, verbatim
from .convoy import ConvoyCell
from .former_arguments import former_digests
from .kept_replies import KeptReplies, KeyedCaller
from .reminder_moves import into_state, out_of_state
from .singleton import LastSave, Singleton
from .stored_state import PlainView, StoredState
from .typed_state import OVERTAKEN, ModelView, declared_model, is_open
from .versions import Versioned, require_readable, unmarked

if TYPE_CHECKING:
    import typing_extensions

    Model = typing_extensions.TypeVar("Model", default=StoredState)
else:
    Model = TypeVar("Model")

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


class DurableCell(ConvoyCell):
    """Runs `handle_info`, `handle_continue` and the other callbacks as transactions, like the methods."""

    __slots__ = ()

    def _invoke(self, item: Any) -> Any:
        server: Any = self.server
        if type(item) is Request or type(item) is SystemTask or server._quorate_journal is None:
            return super()._invoke(item)
        return None if server._quorate_dormant else _saving_callback(server, partial(super()._invoke, item))

    def _run_terminate(self) -> Any:
        server: Any = self.server
        self._terminated |= server._quorate_dormant
        return super()._run_terminate()

    def refuser(self) -> Callable[[CallError], None] | None:
        server: Any = self.server
        journal: Journal | None = server._quorate_journal
        if journal is not None:
            for one in journal.machine.turns[1:]:
                steps: object = one.task.get_coro() if isinstance(one.task, Task) else one
                if steps is self.driver:
                    return partial(journal.refuse_turn, one)
        return None


class Durable(Singleton[Any], Generic[Model]):
    """A singleton or entity whose `state` is saved before each reply. The model is a dataclass or a pydantic model.

        class Wallet(quorate.Durable[Purse]):
            def pay(self, cents: int) -> None:
                self.state.cents -= cents

    * `state` is an instance of the model, and is changed in place. It is loaded before `take_over`.
    * Each message is one transaction, and so are `take_over` and callbacks such as `handle_info`. Any error undoes it, and the
      object goes on. Attributes other than `state` are not undone. See `quorate.commit` for a commit midway.
    * `cast`, `send`, `send_after`, `publish` and `retire` take effect with the commit.
    * While a message has changes, a call raises `RuntimeError`, unless its method is `@idempotent`.
    * `run`, jobs, tasks and `@reentrant` methods read what is committed. They change it in a `quorate.transaction()`.
    * Queued calls and casts of `def` methods share a commit, and fail together with it. So such a method may see changes that are
      not durable yet; its messages, publications and tasks wait for them. Use an `async def` method to act outside.
    * Arguments and replies are copies, also on one node.
    * `upgrade(self, old)` gets the stored fields as plain data in `old.state`, and changes or returns them.

    Without a model:

        class Scheduler(quorate.Durable):
            def add(self, id: str, job: Job) -> int:
                self.state["jobs"][id] = job
                return len(self.state["jobs"])

    * `state` has values and tables by name, and is loaded before `take_over`. A name without a value is an empty table.
    * Export the dataclasses in it, or list them: `state_types = [Job]`.
    * The changes of one message are saved together. If it crashes, they are not saved, and the object restarts. A declared error
      keeps them, unless the method calls `state.discard()`. A `@reentrant` call that uses them during an `await` saves them early.
    * Reading a value or a row returns a copy, so assign it again after changing it. A copy that a message changes and does not
      assign is not saved, and a warning is logged. A copy that is kept for a later message is not watched.
    * Changes of `run`, jobs and tasks are saved with the next reply, or after about a second. These, and `@reentrant` calls, have
      to leave the state whole at each `await`. Call `await self.state.save()` before an effect elsewhere that needs the state durable.

    With and without a model:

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

    A class that changes from `Durable` back to `Singleton` does not get `state`, which stays in the store.
    """

    once_for_s: ClassVar[float] = 86_400.0
    """For so many seconds, an object keeps the key and the reply of a call through `Ref.once`."""

    once_limit: ClassVar[int] = 100_000
    """While an object keeps so many keys, it refuses calls with new ones."""

    own_checkpoints: ClassVar[bool | None] = None
    """Says what a checkpoint is if no stored record does. A warning or an error asks for it.

    True: the class has made it, so `take_over` gets it at each start. False: it is from the class's time as a `Singleton`, so
    `take_over` gets it only until the object has a state. A class with `hand_over` always counts as True.
    """

    _quorate_cell_kind = DurableCell
    _quorate_durable = True
    _quorate_model: ClassVar[object] = None  # in a generic base, it may have type variables
    _quorate_schema: ClassVar[Schema | None] = None
    _quorate_raw: ClassVar[dict[str, Method]] = {}  # the methods without their transactions
    _quorate_journal: Journal | None = None
    _quorate_stored: StoredState | None = None
    _quorate_due: Agenda | None = None
    _quorate_has_rows = False  # for its reminders, without a model. Each start decides that
    _quorate_mail: Mail | None = None
    _quorate_kept: KeptReplies | None = None
    _quorate_conversion: Conversion | None = None  # during `take_over`
    _quorate_checkpoint_order: Lock | None = None

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        cls._quorate_starts_plainly = False
        cls._quorate_checkpoint_version = 0  # `state_version` is that of `state`
        if cls.own_checkpoints not in (None, True, False):
            raise TypeError(
                f"{cls.__qualname__}.own_checkpoints must be True or False, not {cls.own_checkpoints!r:.100}"
            )
        for setting in ("once_for_s", "once_limit"):
            if type(value := getattr(cls, setting)) not in (int, float) or not value > 0:
                raise TypeError(f"{cls.__qualname__}.{setting} must be a number over 0, not {value!r:.100}")
        cls._quorate_model = model = declared_model(cls, Durable)
        cls._quorate_schema = None if model is None or is_open(model) else Schema(model)
        cls._quorate_raw = raw = {
            name: one for name, one in cls._quorate_methods.items() if one is not Durable.retire
        }
        cls._quorate_set_methods(
            {name: _unkeyed(name, method) for name, method in raw.items()}
            | {name + ONCE: _keyed(name, method) for name, method in raw.items() if name.isidentifier()}
            | {REMINDER: _remind, WAKE: _wake}
            | methods_for(raw, hook_of(cls))
        )

    @property
    def state(self) -> Model:
        """The instance of the model. Without a model: values and tables by name, of which reading returns a copy."""
        if self._quorate_conversion is not None:
            self._quorate_conversion.state_used()
        state: Any = self._quorate_stored
        if state is None:
            journal = self._quorate_loaded()
            assert isinstance(journal.view, ModelView)
            state = journal.view.instance(writes=journal.writer() is not None)
        found: Model = state
        return found

    @state.setter
    def state(self, new: Model) -> None:
        if self._quorate_model is None:
            raise AttributeError(
                f"{type(self).__qualname__}.state cannot be assigned without a model; use self.state[name] = value"
            )
        journal = self._quorate_loaded()
        journal.require_writer("self.state = ...")
        assert isinstance(journal.view, ModelView)
        if self._quorate_conversion is not None:
            self._quorate_conversion.state_used()
        journal.view.replace(new)

    def _quorate_loaded(self) -> Journal:
        if self._quorate_journal is None:
            raise RuntimeError(
                f"{type(self).__qualname__}.state is loaded after __init__; use it from take_over on"
            )
        return self._quorate_journal

    def _quorate_caller(self) -> From[Any]:
        caller, journal, kept = super()._quorate_caller(), self._quorate_loaded(), self._quorate_kept
        if type(caller) is Delivery:
            return caller
        call = None if kept is None else kept.call_of(journal.current())
        if call is not None and (call.message is journal.current() or ONCE in caller._request.method):
            return KeyedCaller(caller, call, journal)
        cell = self._quorate_cell  # a reference to the server would make a cycle that outlives the process
        return SavedCaller(caller, lambda: getattr(cell.server, "_quorate_journal", None), journal.current())

    async def checkpoint(self, state: Any) -> None:
        """See `Singleton.checkpoint`. It is separate from `self.state`, and `take_over` gets it at each start."""
        if (journal := self._quorate_journal) is None:
            await super().checkpoint(state)
            return
        self._quorate_host().states(self.fence)  # raises `ClaimLost`
        order = self._quorate_checkpoint_order = self._quorate_checkpoint_order or Lock()
        await make_checkpoint(journal, order, state, super().checkpoint)

    def _quorate_saved_at(self) -> float | None:
        return None if self._quorate_journal is None else self._quorate_journal.saved_at

    def _quorate_listen(self, listener: ObjectListener | None) -> None:
        super()._quorate_listen(listener)
        if self._quorate_journal is not None:
            self._quorate_journal.listener = listener

    def _quorate_may_retire(self) -> None:
        if self._quorate_kept is not None and self._quorate_kept.is_answering():
            raise RuntimeError(
                "a call with a key cannot retire its object, because that would delete its reply, and a repetition would run "
                "again. Retire later, by a reminder: self.set_reminder(self.close, after_s=self.once_for_s)"
            )

    @overload
    def retire(self: WithModel) -> Done: ...
    @overload
    def retire(self) -> Coroutine[Any, Any, None]: ...
    @coroutine_function
    def retire(self: Any) -> Coroutine[Any, Any, None]:  # pyright: ignore[reportIncompatibleMethodOverride]  # `Done` is no native coroutine
        """See `Singleton.retire`. In a transaction of a class with a model, `await` is optional.

        There, the deletion happens at the commit, so an error before that calls it off. Elsewhere, it waits for its turn, and also
        deletes what is saved meanwhile. So if the state decides, read it and retire inside one `quorate.transaction()`.
        """
        journal = self._quorate_journal
        if journal is None:
            return Singleton.retire(self)
        if (one := journal.writer()) is not None:
            self._quorate_may_retire()
            one.retires = True
            return Done()
        journal.refuse_left_behind("retire")

        async def in_transaction() -> None:
            before = journal.view.overtaken()
            async with transaction():
                await Durable.retire(self)
                if journal.view.overtaken() > before:
                    journal.host.warn(OVERTAKEN)

        forgotten = partial(journal.host.warn, "has not awaited self.retire(), so nothing is deleted")
        return Awaited(in_transaction if journal.typed else partial(Singleton.retire, self), forgotten).run()

    async def _quorate_retire(self) -> None:
        self._quorate_host("retire")
        if self._quorate_mail is not None:
            await self._quorate_mail.before_retirement()
        await self._quorate_loaded().retire(super()._quorate_retire)

    def _quorate_retired(self) -> None:
        if self._quorate_journal is not None:
            self._quorate_journal.mark_retired(ClaimLost(self.name, self.fence))

    async def _quorate_take_over(self, state: object) -> None:
        takes_back = self._quorate_journal is not None and self._quorate_hands_over
        journal = await self._quorate_load()
        if journal.parts.own_tables:
            await self._quorate_load_mail(journal)
        if self._quorate_dormant:
            return
        has_reminders = reminder_rows.TABLE in journal.parts.own_tables
        shared = self._quorate_host().reminders(self.fence)
        self._quorate_has_rows = not journal.typed and shared.stock.belong_in_states()
        adopted = await shared.all_of(journal.key) if journal.typed or self._quorate_has_rows else ()
        if (has_reminders or adopted) and isinstance(rows := self._quorate_own_writes(), RowReminders):
            await rows.start(adopted)
            await shared.forget(journal.key, adopted)
            has_reminders, adopted = False, ()

        async def begin() -> None:
            take_over, conversion = super(Durable, self)._quorate_take_over, None
            if state is not None and unmarked(state) is not None and not takes_back:
                conversion = Conversion(
                    self, journal, has_own=self._quorate_hands_over or self.own_checkpoints
                )
            await self._quorate_upgrade(journal)
            if has_reminders or adopted:
                own = self._quorate_state_reminders()
                await (out_of_state(journal, shared) if own is None else into_state(journal, own, adopted))
            if conversion is None:
                await take_over(state)
                return
            self._quorate_conversion = conversion
            try:
                await conversion.take_over(state, take_over)
            finally:
                del self._quorate_conversion

        await handle(journal, begin, contained=False)
        if adopted:
            await shared.forget(journal.key, adopted)

    async def _quorate_load(self) -> Journal:
        keeper, kernel, schema = self._quorate_host(), self._quorate_cell.kernel, self._quorate_schema
        if schema is None and self._quorate_model is not None:
            kind = type(self).__qualname__
            raise TypeError(
                f"the model of {kind} is still {self._quorate_model}; name one, as in `class Mine({kind}[Model])`"
            )
        journal = Journal(
            keeper.states(self.fence),
            keeper.key,
            kernel.codec,
            kernel.clock,
            _Process(self),
            typed=schema is not None,
        )
        await journal.load()
        if self._quorate_listener is not None:
            journal.listener = self._quorate_listener
            journal.listener.loaded(journal.parts)
        if schema is None:
            journal.view = view = PlainView(kernel.codec, journal.host)
            self._quorate_stored = StoredState(journal, view)
        else:
            journal.view = ModelView(schema, journal)
            OUTPUT_GATE.set(GATE)
        self._quorate_journal = journal
        if self._quorate_kept is not None:
            self._quorate_kept = None
        if self._quorate_reminders is not None:
            self._quorate_reminders.stop()
            self._quorate_reminders = None
        if self._quorate_due is not None:
            self._quorate_due = None
        if self._quorate_mail is not None:
            self._quorate_mail = None
            keeper.keep_mail(None)
        if KeptReplies.any_in(journal):
            await self._quorate_keep_replies().load()
        return journal

    async def _quorate_load_mail(self, journal: Journal) -> None:
        """Go on with the outbox. On the remains of a state, stay dormant or begin a new life."""
        remains = are_remains(journal.parts)
        if remains and journal.parts.get(LEFT) == DORMANT and self._quorate_host().become_dormant():
            vars(self).update(_quorate_dormant=True, _quorate_terminates=False, _quorate_hands_over=False)
            wake = partial(self._quorate_cell.kernel.request, self.pid, Request(WAKE, (), {}, None))
            self._quorate_need_mail().finish(wake)
        elif journal.parts.get(LEFT):
            version = {VERSION: b"%d" % self.state_version} if remains and self.state_version else {}
            await journal.save_apart({LEFT: None, **version})
        if has_mail(journal.parts):
            await self._quorate_need_mail().sender.load()

    def _quorate_need_mail(self) -> Mail:
        if self._quorate_mail is None:
            host, has_hook = self._quorate_host(), REFUSED in self._quorate_methods
            self._quorate_mail = Mail(
                self._quorate_loaded(), host.post(), self._quorate_agenda(), has_hook=has_hook
            )
            host.keep_mail(self._quorate_mail)
        return self._quorate_mail

    def _quorate_agenda(self) -> Agenda:
        if self._quorate_due is None:
            self._quorate_due = Agenda(self._quorate_loaded())
        return self._quorate_due

    def _quorate_state_reminders(self) -> StateReminders | None:
        if self._quorate_model is None:
            return None
        deliveries = self._quorate_host("have reminders").reminders(self.fence).deliveries
        if not isinstance(self._quorate_reminders, StateReminders):
            self._quorate_reminders = StateReminders(
                self._quorate_loaded(), self._quorate_agenda(), deliveries
            )
        return self._quorate_reminders

    def _quorate_own_writes(self) -> OwnWrites:
        shared = super()._quorate_own_writes()
        if not self._quorate_has_rows:
            return shared
        if not isinstance(self._quorate_reminders, RowReminders):
            self._quorate_reminders = RowReminders(self._quorate_loaded(), shared.deliveries)
        return self._quorate_reminders

    def _quorate_keep_replies(self) -> KeptReplies:
        self._quorate_kept = KeptReplies(self._quorate_loaded(), self.once_for_s, self.once_limit)
        return self._quorate_kept

    async def _quorate_save(self) -> None:
        journal = self._quorate_loaded()
        await journal.write_when_whole(journal.machine.background)
        await journal.written()

    def _quorate_stream(self, method: object, producer: Producer) -> None:
        saves = not hasattr(method, "_quorate_yields_unsaved")
        commits = StreamCommits(self._quorate_loaded(), producer, self.fence, saves=saves)
        producer.prepare = commits.prepare
        if not hasattr(method, "_quorate_reentrant"):
            producer.is_midway = commits.is_midway

    def _quorate_life(self) -> int:
        return int(self._quorate_loaded().parts.get(LIFE) or -self.fence)

    async def _quorate_upgrade(self, journal: Journal) -> None:
        version, upgrade = journal.parts.version(), getattr(self, "upgrade", None)
        require_readable(type(self), version or 0)

        async def upgraded(old: object) -> object:
            assert upgrade is not None and version is not None
            result = upgrade(Versioned(old, version))
            result = await result if isawaitable(result) else result
            return old if result is None else result

        upgrades = version is not None and version < self.state_version and upgrade is not None
        if isinstance(journal.view, ModelView):
            await journal.view.start(journal, upgraded if upgrades and journal.parts.has_content() else None)
        elif upgrades and await upgraded(self.state) is not self.state:
            raise TypeError(f"{type(self).__qualname__}.upgrade must change old.state, not return a new one")
        if version is None and self.state_version:
            journal.machine.change_with_next(VERSION, b"%d" % self.state_version)
        elif self.state_version > (version or 0):
            journal.change(VERSION, b"%d" % self.state_version)

    async def _quorate_hand_over(self) -> object:
        journal = self._quorate_loaded()
        with journal.last_transaction():
            state = await super()._quorate_hand_over()
        if (
            journal.owned.lasts() and journal.machine.failure is None
        ):  # otherwise no caller was told of these changes
            await journal.written()
            if self._quorate_hands_over and state is not None and mark_of(journal):
                await save_mark(journal, own_mark(journal, state))
        if self.state_version and not self._quorate_host().key:
            # A singleton's version moves with it, so that a node with an older class can refuse the move.
            if type(state) is LastSave:
                versioned = Versioned(verbatim(state.data), self.state_version)
                return LastSave(journal.codec.encode(versioned, limited=False))
            return Versioned(state, self.state_version)
        return state


class _Process:
    """The `Host` of a journal. It does not refer to the server, which would make a cycle."""

    __slots__ = ("_cell", "_keeper", "_name", "pid")

    def __init__(self, server: Durable[Any]) -> None:
        self._cell, self._keeper, self._name, self.pid = (
            server._quorate_cell,
            server._quorate_host(),
            server.name,
            server.pid,
        )

    def __str__(self) -> str:
        return f"{self._cell.label} {self._name!r}"

    def alive(self) -> bool:
        return not self._cell.kernel.has_ended(self.pid)

    @contextmanager
    def occupied_by(self, task: object) -> Generator[None, None, None]:
        self._cell.kernel.occupants[task] = self._cell
        try:
            yield
        finally:
            del self._cell.kernel.occupants[task]

    @contextmanager
    def awaited_by(self, wait: TurnWait) -> Generator[None, None, None]:
        kernel = self._cell.kernel
        waits, key = kernel.turn_waits.setdefault(self.pid.serial, {}), b"%d" % kernel.new_pid().serial
        waits[key] = wait
        try:
            yield
        finally:
            del waits[key]
            if not waits:
                del kernel.turn_waits[self.pid.serial]

    def refused(self, error: Exception) -> None:
        """The process crashes, before its next message at the latest."""

        def crash(server: Durable[Any]) -> None:
            current_log(LOGGER).error("%r cannot save its state, so it stops: %s", server.name, error)
            raise Exit(error)

        with suppress(CalleeExited):  # nobody waits for it
            self._cell.need_control().submit(crash, concurrent=True).add_done_callback(Future.exception)

    def attributes(self) -> dict[str, Any]:
        return getattr(self._cell.server, "__dict__", {})

    def warn(self, text: str) -> None:
        """Warnings that begin alike share their rate limit."""
        kind = text[:16].replace("%", "%%")
        self._cell.kernel.limited_log.warning(f"%s {kind}%s", str(self), text[16:])

    def failed(self, error: BaseException) -> None:
        report_failure(self._cell, error)
        self._keeper.message_failed(error)

    async def retire(self) -> None:
        server: Any = self._cell.server
        await server._quorate_retire()

    async def not_retiring(self) -> None:
        await self._keeper.not_retiring()


def _saving(method: Method, *, own: bool = False) -> Method:
    """Make a method a transaction. If one of the library's `own` fails, the object crashes, also with a model."""
    told, kind = getattr(method, "_quorate_raises", ()), kind_of(method)

    async def saving(server: Durable[Any], /, *args: Any, **kwargs: Any) -> Any:
        journal, kept = server._quorate_journal or server._quorate_loaded(), server._quorate_kept
        if journal.typed and not own:
            args, kwargs = detached_arguments(journal, args, kwargs)
        work = partial(result_of, journal, method, server, args, kwargs)
        begun = journal.begin(kind, () if kept is None else kept.served())
        return await handle(journal, work, told, contained=not own, begun=begun)

    def saving_plainly(server: Durable[Any], /, *args: Any, **kwargs: Any) -> Any:
        journal, kept = server._quorate_journal or server._quorate_loaded(), server._quorate_kept
        if journal.must_wait() or (kept is not None and kept.follows()):
            return saving(server, *args, **kwargs)  # only a task can wait, and knows its callers
        if journal.typed:
            args, kwargs = detached_arguments(journal, args, kwargs)
        return handle_plainly(journal, method, server, args, kwargs, told)

    return wraps(method)(saving if iscoroutinefunction(method) else saving_plainly)


@_saving
def _saving_callback(server: Durable[Any], callback: Callable[[], Any]) -> object:
    result = callback()
    return result if type(result) is CoroutineType else awaiting(result) if isawaitable(result) else None


async def _remind(server: Durable[Any], delivery: Due) -> None:
    """Without a model, only the call of the method is a transaction."""
    own = server._quorate_reminders
    await (own.handle(server, delivery) if isinstance(own, StateReminders) else remind(server, delivery))


@_saving
def _wake(server: Durable[Any]) -> object:
    if server._quorate_dormant and not has_mail(server._quorate_loaded().parts):
        return server._quorate_retire()
    server._quorate_agenda().review()
    return None


def _unkeyed(name: str, method: Method) -> Method:
    saving = _saving(method, own=name in (DELETE, RECONCILE))
    return runs_ahead(saving) if name.isidentifier() and is_plain(method) else saving


def _keyed(name: str, method: Method) -> Method:
    """The variant of a method for calls with a key."""
    kind = kind_of(method)

    def answer(
        message: Transaction,
        server: Durable[Any],
        token: bytes,
        first: float | None,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Coroutine[Any, Any, Any]:
        journal, kernel = server._quorate_loaded(), server._quorate_cell.kernel
        kept = server._quorate_kept or server._quorate_keep_replies()
        run = partial(invoke, journal, method, server, args, kwargs)

        async def run_beside() -> Any:
            with kept.follow(message, kernel.new_pid()):
                return await run()

        former = partial(former_digests, kernel.exports, method, name, args, kwargs)
        return kept.answer(token, first, method, message, run if kind is EXCLUSIVE else run_beside, former)

    async def keyed(
        server: Durable[Any], token: bytes, first: float | None, /, *args: Any, **kwargs: Any
    ) -> Any:
        journal, kept = server._quorate_loaded(), server._quorate_kept
        if journal.typed:
            args, kwargs = detached_arguments(journal, args, kwargs)
        message = journal.begin(kind, () if kept is None else kept.served())
        work = partial(answer, message, server, token, first, args, kwargs)
        return await _repeatably(journal, handle(journal, work, begun=message))

    def keyed_plainly(
        server: Durable[Any], token: bytes, first: float | None, /, *args: Any, **kwargs: Any
    ) -> Any:
        journal, kept = server._quorate_loaded(), server._quorate_kept
        if journal.must_wait() or (kept is not None and kept.is_busy()):
            return keyed(server, token, first, *args, **kwargs)
        if journal.typed:
            args, kwargs = detached_arguments(journal, args, kwargs)
        try:
            result = handle_eagerly(journal, answer, server, token, first, args, kwargs)
        except Exception as error:
            if _is_unsaved(journal, error):
                raise Unsaved(error) from error
            raise
        if type(result) is Withheld:
            result.watch(lambda error: Unsaved(error) if error and _is_unsaved(journal, error) else error)
        return _repeatably(journal, result) if type(result) is CoroutineType else result

    vars(keyed)["_quorate_reentrant"] = kind is not EXCLUSIVE
    return runs_ahead(keyed_plainly) if is_plain(method) else keyed


async def _repeatably(journal: Journal, steps: Coroutine[Any, Any, Any]) -> Any:
    try:
        return await steps
    except Exception as error:
        if _is_unsaved(journal, error):
            raise Unsaved(error) from error
        raise


def _is_unsaved(journal: Journal, error: BaseException) -> bool:
    """Whether the caller should repeat a call with a key, as it does after `Unsaved`."""
    lost = isinstance(error, ClaimLost) and error is not journal.retired
    return (lost or error is journal.machine.failure) and not isinstance(error, TooLarge)
