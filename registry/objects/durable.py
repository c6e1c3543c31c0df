"""`Durable`: a singleton or entity whose state is in a state store, and is saved before each reply.

The store has everything that a caller was told. So nothing has to be handed over, parked or reconciled.
"""

from asyncio import Future
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial, wraps
from inspect import isasyncgenfunction, isawaitable, iscoroutinefunction
from types import CoroutineType
from typing import Any, ClassVar, TypeVar

from quorate.core import (
    CalleeExited,
    CallRejected,
    Exit,
    From,
    QuorateError,
    TooLarge,
    call_method,
    current_log,
)
from quorate.core.scheduling.withheld import Withheld
from quorate.core.servers.generators import Producer
from quorate.core.servers.replies import expected_in
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import LOGGER
from quorate.registry.routing.once import ONCE
from quorate.registry.states.owned import Pending

from .conversion import Conversion, before_own_checkpoint, makes_checkpoints, mark_of, verbatim
from .former_arguments import former_digests
from .kept_replies import KeptReplies, KeyedCaller
from .reminders import Unsaved
from .singleton import LastSave, Singleton
from .stored_state import CURRENT_MESSAGE, SAVE_S, Message, StoredState, without_views
from .versions import Versioned, require_readable, unmarked

F = TypeVar("F", bound=Callable[..., Any])
Told = tuple[type[Exception], ...]  # what a method raises for its caller


def yields_unsaved(method: F) -> F:
    """Let a generator method of a `Durable` send its items without waiting for a save.

    Its changes are saved about a second after a `yield`, and before the stream ends. So after a crash, the caller may have items
    that the state lacks. Raises `TypeError` for anything but an async generator.
    """
    if not isasyncgenfunction(method):
        raise TypeError(f"@yields_unsaved is for async generator methods, not {method!r:.100}")
    method.__dict__["_quorate_yields_unsaved"] = True
    return method


class Durable(Singleton[Any]):
    """A singleton or entity whose `state` is saved before each reply.

        class Scheduler(quorate.Durable):
            def add(self, id: str, job: Job) -> int:
                self.state["jobs"][id] = job
                return len(self.state["jobs"])

    * `state` has values and tables by name, and is loaded before `take_over`. A name without a value is an empty table.
    * Export the dataclasses in it, or list them: `state_types = [Job]`.
    * A caller never learns of a change that is not durable. While the store is away, the reply waits.
    * The changes of one message are saved together. If it crashes, they are not saved.
    * A generator's changes are saved before each item (see `yields_unsaved`). If its stream is closed between a change and the next
      `yield`, it has 30 s to get there. After that, the object starts again from the store.
    * Reading a value or a row returns a copy, so assign it again after changing it. A copy that a message changes and does not
      assign is not saved, and a warning is logged. A copy that is kept for a later message is not watched.
    * Changes of `run`, jobs and tasks are saved with the next reply, or after about a second. These, and `@reentrant` calls, have
      to leave the state whole at each `await`. Call `await self.state.save()` before an effect elsewhere that needs the state durable.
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

    _quorate_checkpoints: ClassVar[bool] = False  # see `makes_checkpoints`
    _quorate_stored: StoredState | None = None
    _quorate_kept: KeptReplies | None = None

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        cls._quorate_starts_plainly = False
        cls._quorate_checkpoint_version = 0  # `state_version` is that of `state`
        cls._quorate_checkpoints = makes_checkpoints(cls)
        for setting in ("once_for_s", "once_limit"):
            if type(value := getattr(cls, setting)) not in (int, float) or not value > 0:
                raise TypeError(f"{cls.__qualname__}.{setting} must be a number over 0, not {value!r:.100}")
        methods = cls._quorate_methods.items()
        keyed = {name + ONCE: _keyed(name, method) for name, method in methods if name.isidentifier()}
        cls._quorate_set_methods({name: _saving(method) for name, method in methods} | keyed)

    @property
    def state(self) -> StoredState:
        """Values and tables by name. Reading returns a copy, so assign a value again after changing it."""
        if self._quorate_stored is None:
            raise RuntimeError(
                f"{type(self).__qualname__}.state is loaded after __init__; use it from take_over on"
            )
        return self._quorate_stored

    def _quorate_caller(self) -> From[Any]:
        caller, message = super()._quorate_caller(), CURRENT_MESSAGE.get()
        if message is None or not caller._request.method.endswith(ONCE):
            return caller
        return KeyedCaller(caller, message, self.state._codec)

    async def checkpoint(self, state: Any) -> None:
        """See `Singleton.checkpoint`. It is separate from `self.state`, and `take_over` gets it at each start."""
        stored = self._quorate_stored
        if state is not None and stored is not None and (mark_of(stored) or not self._quorate_checkpoints):
            self._quorate_host().states(self.fence)  # raises `ClaimLost`
            await before_own_checkpoint(stored, state)
        await super().checkpoint(state)

    def _quorate_saved_at(self) -> float | None:
        return None if self._quorate_stored is None else self._quorate_stored._saved_at

    def _quorate_may_retire(self) -> None:
        if self._quorate_kept is not None and self._quorate_kept.is_answering():
            raise RuntimeError(
                "a call with a key cannot retire its object, because that would delete its reply, and a repetition would run "
                "again. Retire later, by a reminder: self.set_reminder(self.close, after_s=self.once_for_s)"
            )

    async def _quorate_retire(self) -> None:
        host = self._quorate_host("retire")
        self.state._begin_retirement(host.not_retiring)
        try:
            await super()._quorate_retire()
        except QuorateError:
            self.state._call_off_retirement()
            raise

    def _quorate_retired(self) -> None:
        if self._quorate_stored is not None:
            self._quorate_stored._retired = ClaimLost(self.name, self.fence)

    async def _quorate_take_over(self, state: object) -> None:
        keeper, kernel, process = self._quorate_host(), self._quorate_cell.kernel, _Process(self)
        stored = StoredState(
            keeper.states(self.fence),
            keeper.key,
            kernel.codec,
            kernel.clock,
            process.alive,
            process.refused,
            process.lost_change,
        )
        await stored._load()
        takes_back = self._quorate_stored is not None and self._quorate_hands_over
        self._quorate_stored = stored
        if self._quorate_kept is not None:
            self._quorate_kept = None
        if KeptReplies.any_in(stored):
            await self._quorate_keep_replies().load()

        async def begin() -> None:
            take_over, conversion = super(Durable, self)._quorate_take_over, None
            if state is not None and unmarked(state) is not None and not takes_back:
                conversion = Conversion(self, stored, has_own=self._quorate_checkpoints)
            await self._quorate_upgrade(stored)
            await (take_over(state) if conversion is None else conversion.take_over(state, take_over))

        await _saved(stored, begin())

    def _quorate_keep_replies(self) -> KeptReplies:
        self._quorate_kept = KeptReplies(self.state, self.once_for_s, self.once_limit, _Process(self).warn)
        return self._quorate_kept

    async def _quorate_save(self) -> None:
        if self.state._changing and self._quorate_cell.current_request() is not None:
            # The changes of a message belong together.
            await self._quorate_cell.need_control().run(lambda _: self.state._write(), concurrent=True)
        else:
            self.state._write()
        await self.state._written()

    def _quorate_stream(self, method: object, producer: Producer) -> None:
        state, message, clock = self.state, CURRENT_MESSAGE.get(), self._quorate_cell.kernel.clock
        save_at, resumes = clock.monotonic() + SAVE_S, producer.outlet.resumes
        saves = not hasattr(method, "_quorate_yields_unsaved")
        concurrent = hasattr(method, "_quorate_reentrant")
        waits = saves
        assert message is not None

        async def prepare(item: object) -> object:
            nonlocal save_at, waits
            state._changing.pop(message, None)
            copy = without_views(item)
            if state._retirement is not None:
                await state._require_kept(message)
            if resumes and state._begin_life(self.fence):
                waits = True  # a life that a crash has lost would look like a deletion
            if waits:
                await (self._quorate_saved_beside() if concurrent else state._saved())
                waits = saves
            elif not state._changing and clock.monotonic() >= save_at:
                save_at = clock.monotonic() + SAVE_S  # a timer may never find the state whole
                state._write()
            return copy

        producer.prepare = prepare
        if not concurrent:
            producer.is_midway = lambda: message in state._changing

    def _quorate_life(self) -> int:
        return self.state._life() or -self.fence

    def _quorate_saved_beside(self) -> Awaitable[None]:
        """Save for a reentrant stream. The changes of a message that is in progress belong together, so it decides when."""
        midway = self.state._changing and self._quorate_cell.current_request() is not None
        return self.state._saved_by_next_write() if midway else self.state._saved()

    async def _quorate_upgrade(self, stored: StoredState) -> None:
        version = stored._version()
        require_readable(type(self), version or 0)
        if version is not None and version < self.state_version and hasattr(self, "upgrade"):
            upgrading = self.upgrade(Versioned(stored, version))  # pyright: ignore[reportAttributeAccessIssue]  # see `state_version`
            result = await upgrading if isawaitable(upgrading) else upgrading
            if result is not None and result is not stored:
                raise TypeError(
                    f"{type(self).__qualname__}.upgrade must change old.state, not return a new one"
                )
        if self.state_version > (version or 0):
            stored._set_version(self.state_version, now=version is not None)

    async def _quorate_hand_over(self) -> object:
        state, stored = await super()._quorate_hand_over(), self.state
        stored._close()
        if stored._owned.lasts() and stored._failure is None:  # otherwise no caller was told of these changes
            await stored._saved()
            if self._quorate_hands_over and state is not None and mark_of(stored):
                await before_own_checkpoint(stored, state)
        if self.state_version and not self._quorate_host().key:
            # A singleton's version moves with it, so that a node with an older class can refuse the move.
            if type(state) is LastSave:
                versioned = Versioned(verbatim(state.data), self.state_version)
                return LastSave(stored._codec.encode(versioned, limited=False))
            return Versioned(state, self.state_version)
        return state

    def _quorate_erase(self) -> Pending[None]:
        return self.state._owned.erase(self._quorate_host().key)


class _Process:
    """The process of a `Durable`, as its state sees it. It does not refer to the server, which would make a cycle."""

    __slots__ = ("_control", "_kernel", "_kind", "_name")

    def __init__(self, server: Durable) -> None:
        self._control, self._kernel = server._quorate_cell.need_control(), server._quorate_cell.kernel
        self._kind, self._name = type(server).__qualname__, server.name

    def alive(self) -> bool:
        return not self._kernel.has_ended(self._control.pid)

    def refused(self, error: Exception) -> None:
        """The store will never have what is in memory. So the process crashes, before its next message at the latest."""

        def crash(server: Durable) -> None:
            current_log(LOGGER).error("%r cannot save its state, so it stops: %s", server.name, error)
            raise Exit(error)

        with suppress(CalleeExited):  # nobody waits for it
            self._control.submit(crash, concurrent=True).add_done_callback(Future.exception)

    def warn(self, text: str) -> None:
        self._kernel.limited_log.warning("%s %r %s", self._kind, self._name, text)

    def lost_change(self, where: str) -> None:
        self._kernel.limited_log.warning(
            "%s %r has changed a copy of %s in place, and has not assigned it, so that change is not saved. To save it, assign "
            "the changed value to %s. To change it only for your own use, copy it first",
            self._kind,
            self._name,
            where,
            where,
        )


def _saving(method: Callable[..., Any]) -> Callable[..., Any]:
    """Have a method reply only when the state is saved."""
    told = getattr(method, "_quorate_raises", ())
    beside = hasattr(method, "_quorate_reentrant") and hasattr(method, "_quorate_streams")

    async def saving(server: Durable, /, *args: Any, **kwargs: Any) -> Any:
        save = server._quorate_saved_beside if beside else None
        if server._quorate_kept is not None:
            server._quorate_kept.begins()
        return await _saved(server.state, _run(method, server, args, kwargs), told, Message(beside), save)

    def saving_plainly(server: Durable, /, *args: Any, **kwargs: Any) -> Any:
        """A `def` method needs no task. Only its reply waits."""
        if server._quorate_kept is not None and server._quorate_kept.follows():
            return saving(server, *args, **kwargs)  # only a task knows its callers
        state = server.state
        CURRENT_MESSAGE.set(message := Message(brief=True))
        try:
            result = call_method(method, server, args, kwargs)
            if type(result) is CoroutineType:
                message.brief, message.stalled = False, True
                return _saved(state, _rest(state, message, result), told, message)
            result = without_views(result)
        except BaseException as error:
            state._end(message, completed=(replies := _is_reply(error, told)))
            if not replies:
                raise
            state._write()
            return _saved(state, _raise(error), told, message)
        state._end(message, completed=True)
        state._write()
        if state._saving is None:
            if (failure := state._error or state._failure) is not None:
                raise _unsaved(failure, told)
            return result
        reply = Withheld(result)
        state._when_written(partial(_release, reply, told) if told else reply.release)
        return reply

    return wraps(method)(saving if iscoroutinefunction(method) else saving_plainly)


def _release(reply: Withheld, told: Told, error: Exception | None) -> None:
    reply.release(None if error is None else _unsaved(error, told))


def _unsaved(error: Exception, told: Told) -> BaseException:
    """The process cannot go on, because its state is not that of the store. So the error must not count as a reply."""
    if not isinstance(error, told):
        return error
    unsaved = Unsaved(error)
    unsaved.__cause__ = error
    return unsaved


def _is_reply(error: BaseException, told: Told) -> bool:
    return isinstance(error, CallRejected | Exit) or expected_in(error, told) is not None


async def _raise(error: BaseException) -> None:
    raise error


async def _rest(state: StoredState, message: Message, steps: Awaitable[Any]) -> Any:
    """Go on with a message whose `def` method has returned a coroutine."""
    message.stalled = False
    if message in state._changing:
        state._save_later()
    return without_views(await steps)


def _keyed(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    """The variant of a method for calls with a key."""
    concurrent = hasattr(method, "_quorate_reentrant")

    async def run_beside(server: Durable, kept: KeptReplies, message: Message, args: Any, kwargs: Any) -> Any:
        with kept.follow(message, server._quorate_cell.kernel.new_pid()):
            return await _run(method, server, args, kwargs)

    async def keyed(server: Durable, token: bytes, first: float | None, /, *args: Any, **kwargs: Any) -> Any:
        state, kept, message = (
            server.state,
            server._quorate_kept or server._quorate_keep_replies(),
            Message(),
        )
        kept.begins()
        run = partial(run_beside, server, kept, message) if concurrent else partial(_run, method, server)
        former = partial(former_digests, server._quorate_cell.kernel.exports, method, name, args, kwargs)
        try:
            return await _saved(
                state,
                kept.answer(token, first, method, message, partial(run, args, kwargs), former),
                (),
                message,
            )
        except Exception as error:
            not_saved = error is state._failure or (
                isinstance(error, ClaimLost) and error is not state._retired
            )
            if not_saved and not isinstance(error, TooLarge):
                raise Unsaved(error) from error  # so the caller repeats the call
            raise

    vars(keyed)["_quorate_reentrant"] = concurrent
    return keyed


async def _run(method: Callable[..., Any], server: Durable, args: Any, kwargs: Any) -> Any:
    result = call_method(method, server, args, kwargs)
    return without_views(await result if type(result) is CoroutineType else result)


async def _saved(
    state: StoredState,
    work: Awaitable[Any],
    told: Told = (),
    message: Message | None = None,
    save: Callable[[], Awaitable[None]] | None = None,
) -> Any:
    """Await `work`, then save the state, unless it has crashed or was aborted. Errors that are `told` to the caller are replies."""
    CURRENT_MESSAGE.set(message := message or Message())
    replies = True
    try:
        return await work
    except BaseException as error:
        replies = _is_reply(error, told)
        raise
    finally:
        state._end(message, completed=replies)
        retires = state._retirement is not None
        try:
            if replies:
                await (save or state._saved)()
        except told as error:
            raise _unsaved(error, told) from error
        if replies and retires:
            await state._require_kept(message)
