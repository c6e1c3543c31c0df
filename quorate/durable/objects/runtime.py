"""The runtime of one `Durable`: it loads the state, owns all that is saved with it, and ends it."""

from asyncio import Future, Lock, Task
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextlib import contextmanager, suppress
from copy import copy
from datetime import datetime
from functools import partial
from inspect import isawaitable
from typing import TYPE_CHECKING, Any

from quorate.core import CalleeExited, Exit, From, NotCallable, Request, current_log
from quorate.core.processes.crash_report import report_failure
from quorate.core.processes.turns import TurnWait
from quorate.core.runtime.safe_logger import LOSS
from quorate.core.scheduling.output_gate import OUTPUT_GATE
from quorate.core.servers.server_cell import ServerCell
from quorate.durable.outbox.delivery import Delivery
from quorate.durable.outbox.mail import Mail, are_remains, has_mail
from quorate.durable.reminders import rows as reminder_rows
from quorate.durable.reminders.agenda import Agenda
from quorate.durable.reminders.state_reminders import StateReminders
from quorate.durable.stores.remains import DORMANT, LEFT
from quorate.durable.transactions.callers import SavedCaller
from quorate.durable.transactions.journal import Journal, running_journal
from quorate.durable.transactions.messages import handle
from quorate.durable.transactions.outputs import GATE
from quorate.durable.transactions.parts import FORMER, NO_ROWS, VERSION
from quorate.durable.transactions.way import running_way
from quorate.registry.description import description_of
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import LOGGER
from quorate.registry.objects.listener import ObjectListener
from quorate.registry.objects.runtime import AskedReminder, HostServices, LastSave, Runtime
from quorate.registry.objects.versions import Versioned, require_readable, unmarked
from quorate.registry.records.troubles import failure_in
from quorate.registry.routing.messages import WAKE
from quorate.registry.routing.once import ONCE
from quorate.registry.routing.outbox_calls import REFUSED

from .asked_reminders import checked_reminder
from .conversion import Conversion, make_checkpoint, mark_of, own_mark, save_mark, verbatim
from .declaration import schema_of
from .host import DurableHost
from .kept_replies import KeptReplies, KeyedCaller
from .typed_state import ModelView


class DurableRuntime(Runtime):
    """Each start loads a `journal`. The mail, the kept replies, the agenda and the reminders are made at their first use."""

    __slots__ = (
        "_agenda",
        "_checkpoint_order",
        "_kind",
        "_name",
        "cell",
        "conversion",
        "description",
        "dormant",
        "found_state",
        "journal",
        "kept",
        "mail",
        "model",
        "pid",
        "reminders",
    )

    def __init__(self, server: Any, keeper: HostServices | None) -> None:
        super().__init__(server, keeper)
        self._kind = type(server)
        self.description = description_of(server)
        if keeper is not None:
            self.cell: ServerCell = server._quorate_cell
            self._name, self.pid = server.name, self.cell.pid
        self.journal: Journal | None = None
        self.mail: Mail | None = None
        self.reminders: StateReminders | None = None
        self.dormant = self.found_state = False
        self.model: ModelView | None = None
        self.kept: KeptReplies | None = None
        self.conversion: Conversion | None = None  # during `take_over`
        self._agenda: Agenda | None = None
        self._checkpoint_order: Lock | None = None

    if TYPE_CHECKING:

        def host(self, to: str = "start") -> DurableHost: ...

    def loaded(self) -> Journal:
        if self.journal is None:
            raise RuntimeError(
                f"{self._kind.__qualname__}.state is loaded after __init__; use it from take_over on"
            )
        return self.journal

    # The start

    async def _take_over(self, state: object) -> None:
        takes_back = self.journal is not None and self.hands_over
        journal = await self._load()
        if journal.parts.own_tables:
            await self._load_mail(journal)
        if self.dormant:
            return
        await self.host().reminders(self.fence).gather(journal)
        reminders = journal.parts.own_tables.get(reminder_rows.TABLE, NO_ROWS)

        async def begin() -> None:
            take_over, conversion = super(DurableRuntime, self)._take_over, None
            if state is not None and unmarked(state) is not None and not takes_back:
                conversion = Conversion(
                    self.server, journal, has_own=self.hands_over or self.server.own_checkpoints
                )
            await self._upgrade(journal, reminders)
            if reminders:
                await self.state_reminders().start()
            if conversion is None:
                await take_over(state)
                return
            self.conversion = conversion
            try:
                await conversion.take_over(state, take_over)
            finally:
                self.conversion = None

        await handle(journal, begin, contained=False)

    async def _load(self) -> Journal:
        keeper, kernel, schema = self.host(), self.cell.kernel, schema_of(self._kind)
        journal = Journal(keeper.states(self.fence), keeper.key, kernel.codec, kernel.clock, self)
        await journal.load()
        self.found_state = journal.parts.has_content()
        if self.listener is not None:
            journal.listener = self.listener
            journal.listener.loaded(journal.parts)
        if former := journal.parts.own_tables and journal.parts.get(FORMER):
            journal.machine.reversible = {}
        if former and journal.parts.version() != self.server.state_version:
            from . import way_back

            reminders = await self._with_shared(journal.parts.rows(reminder_rows.TABLE))
            await way_back.load(journal, self._kind, reminders, has_later_node=keeper.has_later_node())
        if self.model is None:
            kernel.model_fields += len(schema.fields)
        journal.view = self.model = ModelView(schema, journal)
        OUTPUT_GATE.set(GATE)
        self.journal = journal
        self._drop_parts()
        if former or journal.parts.has_replies():
            await self.keep_replies().load()
        return journal

    async def _with_shared(self, rows: Mapping[bytes, bytes]) -> Mapping[bytes, bytes]:
        """Add the reminders that are stored outside of the state."""
        shared = await self.host().reminders(self.fence).of(self.host().key)
        return {**rows, **{name.encode(): one.encode(name) for name, one in shared.items()}}

    async def _load_mail(self, journal: Journal) -> None:
        """Go on with the outbox. On the remains of a state, stay dormant or begin a new life."""
        remains = are_remains(journal.parts)
        if remains and journal.parts.get(LEFT) == DORMANT and self.host().become_dormant():
            self.dormant = True
            self.server._quorate_terminates = False
            wake = partial(self.cell.kernel.request, self.pid, Request(WAKE, (), {}, None))
            self.need_mail().finish(wake)
        elif journal.parts.get(LEFT):
            version = (
                {VERSION: b"%d" % self.server.state_version} if remains and self.server.state_version else {}
            )
            await journal.save_apart({LEFT: None, **version})
        if has_mail(journal.parts):
            await self.need_mail().sender.load()

    async def _upgrade(self, journal: Journal, reminders: Mapping[bytes, bytes]) -> None:
        version, upgrade = journal.parts.version(), getattr(self.server, "upgrade", None)
        require_readable(type(self.server), version or 0)
        is_final = not journal.key  # the version of a singleton moves with it, see `hand_over`

        async def upgraded(old: object) -> object:
            from .way_back import Outputs

            nonlocal is_final
            assert upgrade is not None and version is not None
            OUTPUT_GATE.set(outputs := Outputs())
            try:
                result = upgrade(Versioned(old, version))
            finally:
                OUTPUT_GATE.set(outputs.gate)
            is_final |= outputs.seen or isawaitable(result)
            result = await result if isawaitable(result) else result
            return old if result is None else result

        if version is not None and version < self.server.state_version:
            reminders = await self._with_shared(reminders)
        upgrades = version is not None and version < self.server.state_version and upgrade is not None
        assert self.model is not None
        await self.model.start(journal, upgraded if upgrades and journal.parts.has_content() else None)
        if version is None and self.server.state_version:
            journal.machine.change_with_next(VERSION, b"%d" % self.server.state_version)
        elif self.server.state_version > (version or 0):
            journal.change(VERSION, b"%d" % self.server.state_version)
            if not is_final and journal.parts.has_content():
                from . import way_back

                await way_back.keep(journal, version or 0, reminders)
                if data := journal.parts.get(FORMER):
                    (self.kept or self.keep_replies()).watch(FORMER, data)

    # While it runs

    def require_state(self) -> None:
        """Refuse a message that an entity has sent to itself before its deletion."""
        if ((way := running_way()) is not None and way.of_deleted) or self.dormant:
            error = NotCallable("the entity was deleted after it had sent this, so the method has no state")
            if way is not None:
                way.refusal = error
            raise error

    def caller(self, caller: From[Any]) -> From[Any]:
        """The caller as the object sees it: its replies wait for the save."""
        journal, kept = self.loaded(), self.kept
        if isinstance(caller, Delivery):
            return caller
        call = None if kept is None else kept.call_of(journal.current())
        if call is not None and (call.message is journal.current() or ONCE in caller._request.method):
            return KeyedCaller(caller, call, journal)
        return SavedCaller(
            caller, lambda: self.journal if self.cell.server is self.server else None, journal.current()
        )

    async def checkpoint(self, state: object, store: Callable[[object], Awaitable[None]]) -> None:
        self.require_state()
        if state is not None and self._kind.own_checkpoints == "formerly":
            raise RuntimeError(
                f'{self._kind.__qualname__} has own_checkpoints = "formerly", so take_over may never get this checkpoint, and '
                "nothing was stored. Use self.state, or set own_checkpoints = True"
            )
        if self.journal is None:
            await store(state)
            return
        self.host().states(self.fence)  # raises `ClaimLost`
        self._checkpoint_order = self._checkpoint_order or Lock()
        await make_checkpoint(self.journal, self._checkpoint_order, state, store)

    def need_mail(self) -> Mail:
        if self.mail is None:
            host, has_hook = self.host(), REFUSED in self.description.methods
            self.mail = Mail(self.loaded(), host.post(), self.agenda(), has_hook=has_hook)
        return self.mail

    def agenda(self) -> Agenda:
        if self._agenda is None:
            self._agenda = Agenda(self.loaded())
        return self._agenda

    def state_reminders(self) -> StateReminders:
        deliveries = self.host("have reminders").reminders(self.fence).deliveries
        if self.reminders is None:
            self.reminders = StateReminders(self.loaded(), self.agenda(), deliveries)
        return self.reminders

    def set_reminder(self, asked: AskedReminder) -> None:
        self.require_state()
        reminders = self.state_reminders()
        reminders.set(checked_reminder(self.server, asked), starts=self.is_starting(), timed=asked.is_timed)

    def cancel_reminder(self, name: str) -> None:
        if (way := running_way()) is not None and way.of_deleted:  # its own reminders went with the deletion
            return
        if self.listener is not None:
            self.listener.cancels_reminder(name)
        self.state_reminders().cancel(name)

    async def list_reminders(self) -> dict[str, datetime]:
        return {one.name: one.at for one in await self.state_reminders().all() if one.is_listed}

    def awaited_transaction(self) -> object:
        if self.journal is None or self.cell.refuser() is None:
            return None
        task = self.journal.machine.turns[0].task
        return task.get_coro() if isinstance(task, Task) else None

    def verify_job(self) -> None:
        if (journal := running_journal()) is not None:
            journal.view.changes(None)  # raises for a change outside a transaction

    def keep_replies(self) -> KeptReplies:
        """While the object sleeps, only the time of its class is known, which must not end a key early."""
        if not (hinted := self.server.once_for_s <= self._kind.once_for_s):
            self.warn("has a longer once_for_s than its class, so only new keys remove old replies [advice]")
        self.kept = KeptReplies(self.loaded(), self.server.once_for_s, self.server.once_limit, hinted=hinted)
        return self.kept

    async def expire_replies(self) -> None:
        await (self.kept or self.keep_replies()).expire()

    async def save(self) -> None:
        journal = self.loaded()
        journal.write(journal.machine.background)
        await journal.written()

    def saved_at(self) -> float | None:
        return None if self.journal is None else self.journal.saved_at

    def listen(self, listener: ObjectListener | None) -> None:
        super().listen(listener)
        if self.journal is not None:
            self.journal.listener = listener

    # The end

    def require_may_retire(self) -> None:
        if self.journal is not None and self.journal.parts.has_content():
            self.require_state()
        if self.kept is not None and self.kept.is_answering():
            raise RuntimeError(
                "a call with a key cannot retire its object, because that would delete its reply, and a repetition would run "
                "again. Retire later, by a reminder: self.set_reminder(self.close, after_s=self.once_for_s)"
            )

    async def retire(self) -> None:
        self.host("retire")
        if self.mail is not None:
            await self.mail.before_retirement()
        await self.loaded().retire(super().retire)

    def retired(self) -> None:
        if self.journal is not None:
            self.journal.mark_retired(ClaimLost(self.server.name, self.fence))

    async def hand_over(self) -> object:
        journal = self.loaded()
        with journal.last_transaction():
            state = await super().hand_over()
        if (
            journal.owned.lasts() and journal.machine.failure is None
        ):  # otherwise no caller was told of these changes
            await journal.written()
            if self.hands_over and state is not None and mark_of(journal):
                await save_mark(journal, own_mark(journal, state))
        if self.server.state_version and not self.host().key:
            # A singleton's version moves with it, so that a node with an older class can refuse the move.
            if type(state) is LastSave:
                versioned = Versioned(verbatim(state.data), self.server.state_version)
                return LastSave(journal.codec.encode(versioned, limited=False))
            return Versioned(state, self.server.state_version)
        return state

    def close(self) -> None:
        """The journal refers to this runtime. So the instance, whose state may still be read, keeps the journal in a copy."""
        server = self.server
        super().close()
        self._drop_parts()
        server._quorate_runtime = copy(self)
        if self.model is not None and self.description.schema is not None:
            self.cell.kernel.model_fields -= len(self.description.schema.fields)
        if self.model is not None:
            self.model.close()
        self.journal = self.model = None

    def _drop_parts(self) -> None:
        if self.mail is not None:
            self.mail.close()
        if self.reminders is not None:
            self.reminders.stop()
        self.kept = self.reminders = self._agenda = self.mail = None

    # What the journal asks of its `Host`

    def __str__(self) -> str:
        return f"{self.cell.label} {self._name!r}"

    def alive(self) -> bool:
        return self.cell.pid.serial in self.cell.kernel.cells

    @contextmanager
    def occupied_by(self, task: object) -> Generator[None, None, None]:
        self.cell.kernel.occupants[task] = self.cell
        try:
            yield
        finally:
            del self.cell.kernel.occupants[task]

    @contextmanager
    def awaited_by(self, wait: TurnWait) -> Generator[None, None, None]:
        kernel = self.cell.kernel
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

        def crash(server: Any) -> None:
            current_log(LOGGER).error("%r cannot save its state, so it stops: %s", server.name, error)
            raise Exit(error)

        with suppress(CalleeExited):  # nobody waits for it
            self.cell.need_control().submit(crash, concurrent=True).add_done_callback(Future.exception)

    def warn(self, text: str, *, loss: bool = False) -> None:
        """Warnings that begin alike share their rate limit."""
        kind = text[:16].replace("%", "%%")
        self.cell.kernel.limited_log.warning(
            f"%s {kind}%s", str(self), text[16:], extra=LOSS if loss else None
        )

    def failed(self, error: BaseException, *, saved: bool) -> None:
        report_failure(self.cell, error, failure_in(type(self.cell.server), error)[0], saved=saved)
        self.host().message_failed(error)

    async def not_retiring(self) -> None:
        await self.host().not_retiring()
