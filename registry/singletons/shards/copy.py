"""The copy of an object's state: the encoded result of `hand_over`, from the last moment at which that state was whole.

A message may fail or be cut off anywhere, and then the object's memory has half of its changes. So the memory is never saved, parked or
moved. The copy is, and an object starts again from it. The server's cell says when to renew it (`core/servers/copier.py`).

An answer waits for the first copy that has its changes. In a class without `reconcile`, it also waits for the save of that copy:

    no copy can be taken ──> `_uncopied` ── a copy ──> `_unsaved` ── its save ──> sent

An object may have *work* beside its messages: `run`, jobs, tasks and reentrant calls. That goes on while a message waits at an `await`.
So the state is then read around each step of the message. While no step has changed it or started a task, the message is *harmless*:
copies are taken as if it had not begun.

Invariants:

* No copy has half of a message or of a merge. None is taken during `checkpoint(state)`, whose caller may assign that state afterwards.
  If another task has to pass the result on, as in `shield`, messages pause meanwhile. They would have the old memory copied.
* A checkpoint takes its place among the copies when it is called. Only its waiting is left to the code that awaits it.
* One write is under way at a time, and has the latest copy. So an older state never replaces a newer one.
* While a merged state is being saved, the copy is the saved one. So a stop then leaves nothing, and two owners never have the same merge.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any, NamedTuple, Protocol

from quorate.consensus import NoQuorum, OutcomeUnknown
from quorate.core import (
    CalleeExited,
    ProcessControl,
    QuorateError,
    RemoteError,
    SubjectLogger,
    TooLarge,
)
from quorate.core.goals import reachable
from quorate.core.processes.crash_report import crash
from quorate.core.scheduling.pause import Pause
from quorate.core.servers.screens import Answer, detached
from quorate.core.values.text import exception_parts
from quorate.registry.description import description_of
from quorate.registry.errors import ClaimLost
from quorate.registry.objects.runtime import Rest
from quorate.registry.objects.versions import marked
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES

from .lease import Lease
from .saves import SAVE_S

PATIENCE_S = 10.0  # for which work waits for the end of a message, which may be waiting for that work
LOOKS_S = (
    0.005,
    0.25,
)  # between two looks of a task whether a message awaits it; asyncio has no event for that
CALLER_TURNS = (
    8  # of the loop, until the caller of a checkpoint has gone on, also through `shield` and `gather`
)
UNDONE = "undone"  # the exit reason after `Retry`


class Original(Protocol):
    """The activation, as its copy sees it."""

    fence: int

    @property
    def term(self) -> object: ...
    @property
    def used(self) -> bool: ...
    @property
    def log(self) -> SubjectLogger: ...
    async def not_retiring(self) -> None: ...
    async def secure(self, data: bytes, *, has_merged: bool) -> None: ...
    async def mark_merge(self) -> None: ...
    def hold_merge(self, fence: int) -> None: ...


type _Write = Callable[[bytes], Awaitable[None]]  # one attempt to save a given state
type _Copied = asyncio.Future[bool] | None  # the wait for a copy, unless that is taken already


class _Waiting(NamedTuple):
    answer: Answer
    needs_save: bool


class Copy:
    """See `Copier`. Its first read raises what `hand_over` raises, and `EncodeError`. `saved` is what the store has."""

    __slots__ = (
        "_attempts",
        "_before_step",
        "_checkpoints",
        "_control",
        "_every_s",
        "_failure",
        "_has_changed",
        "_is_current",
        "_is_dirty",
        "_is_due",
        "_is_halfway",
        "_is_harmless",
        "_is_planned",
        "_is_unsavable",
        "_is_unsent",
        "_is_wanted",
        "_lease",
        "_lock",
        "_one",
        "_replies_wait",
        "_tasks",
        "_uncopied",
        "_unsaved",
        "_writer",
        "data",
        "has_failed",
        "has_work",
        "is_held",
        "is_merging",
        "is_over",
        "is_reconciling",
        "is_stale",
        "last_merge",
        "pause",
    )

    def __init__(self, one: Original, lease: Lease, control: ProcessControl, saved: bytes) -> None:
        server = control.cell.server
        self._one = one
        self._lease = lease
        self._control = control
        self._every_s: float | None = server.copy_every_s
        self._replies_wait = not description_of(server).reconciles
        self.data = self._read()
        self._has_changed = False  # since the start
        self._before_step: bytes | None = None  # the memory; None if the message in progress is not harmless
        self._tasks = 0  # before that step
        self._is_harmless = False  # the message that waits now
        self._is_halfway = False  # it is known to have changed the state
        self.last_merge: int | None = None  # the fence of the last parked state that is saved as merged
        self.has_work = False
        self.has_failed = False
        self.is_held = False  # by the write of a given state
        self.pause: Pause | None = None  # after that write, for at most `CALLER_TURNS`
        self.is_merging = False
        self.is_reconciling = False  # the part of a merge in which the user's hook runs
        self.is_stale = False  # with `copy_every_s`: the memory may have changes that the copy lacks
        self._is_unsent = self.data != saved  # the first copy; it is saved once the object is used
        self._is_dirty = False  # the store has not confirmed the copy
        self._is_unsavable = False  # the copy is too large
        self._is_current = False  # the last `renew` has taken a copy
        self._is_wanted = False  # the next copy is due, and so is its save
        self._is_planned = False  # a visit
        self._is_due = False  # another write, after the one that is under way
        self.is_over = False
        self._failure: Exception | None = None  # once the memory is spoilt: the error for the answers
        self._checkpoints: tuple[asyncio.Task[Exception | None], ...] = ()  # the writes of given states
        self._attempts = 0  # checkpoints of the present state that need the lock
        self._uncopied: tuple[()] | list[_Waiting] = ()
        self._unsaved: tuple[()] | list[Answer] = ()
        self._writer: asyncio.Task[None] | None = None
        self._lock: asyncio.Lock | None = None
        self._taken()

    @property
    def is_saved(self) -> bool:
        return not self._is_dirty

    @property
    def is_spoilt(self) -> bool:
        return self._failure is not None

    @property
    def is_busy(self) -> bool:
        """Whether an answer waits, or a write is under way."""
        return bool(self._uncopied or self._unsaved or self._checkpoints) or self._writer is not None

    # For the cell

    def before_message(self) -> None:
        if self.is_spoilt:
            return
        if self._checkpoints or (self.is_merging and not self.is_reconciling):
            self._follow(self._peek())
        else:
            self._try_to_take()

    def before_step(self) -> None:
        if self._is_harmless:
            self._is_harmless = False
            self.before_message()

    def after_step(self) -> None:
        before, self._before_step = self._before_step, None
        if before is None or self.is_spoilt or self.is_over:
            return
        if not (self.has_work or self._checkpoints or (self.is_reconciling and self._works())):
            return
        self._is_halfway = self._peek() != before
        if not self._is_halfway and self._count_tasks() <= self._tasks:
            self._is_harmless = True
            if self._uncopied:
                self.renew(False)
        elif self.is_reconciling and self._checkpoints:
            self.spoil()  # the caller of that checkpoint may assign a state that lacks the merge

    def before_exit(self) -> None:
        self._is_wanted = True

    def renew(self, is_whole: bool) -> bool:
        self._is_current = False
        if self._failure is not None or (self.is_merging and not self._may_copy(is_whole=False)):
            return False
        is_wanted = self._is_wanted
        if self._every_s is not None and not is_wanted:
            self._mark_stale()
            return not self._checkpoints
        if (is_whole or self._is_harmless) and not self._checkpoints:
            if not self._try_to_take():
                self.has_failed = True
                return False
            self._is_wanted = False
        elif not self._is_unchanged():
            return False
        self._is_current = True
        if not (self._replies_wait or is_wanted):
            return True
        return self._write_soon() is None or not self._replies_wait

    def hold(self, answer: Answer) -> None:
        self._keep(_Waiting(answer, self._replies_wait))

    def spoil(self) -> None:
        self._spoil(
            CalleeExited(
                f"{self._one} has failed before the call was done, so its outcome is unknown", "failed"
            )
        )

    def _spoil(self, error: Exception) -> None:
        self._failure = self._failure or error
        uncopied, self._uncopied = self._uncopied, ()
        for waiting in uncopied:
            waiting.answer.fail(self._failure)

    def _require_unspoilt(self) -> None:
        if self.is_spoilt:
            raise ClaimLost(self._one.term, self._one.fence)

    def undo(self) -> None:
        """The running message is repeated, so the object goes back to its copy if that has changed anything."""
        if self.is_midway():
            self.spoil()
            self._control.cell.mark_exiting(UNDONE)

    # Copies

    def _may_copy(self, *, is_whole: bool) -> bool:
        """Whether no message and no merge is halfway, unless the running code says that the state `is_whole`."""
        if self.is_merging:
            return self.is_reconciling and self._is_harmless
        return is_whole or self._is_harmless

    def _is_unchanged(self) -> bool:
        """Whether the copy is current, although none may be taken."""
        if self._checkpoints or self.is_merging or self._uncopied or self._is_unsent:
            return False
        # Other work may cancel out the change of a message that is halfway.
        return not self._is_halfway and self._every_s is None and self._peek() == self.data

    def _follow(self, memory: bytes | None) -> None:
        self._before_step, self._tasks = memory, self._count_tasks()

    def _peek(self) -> bytes | None:
        """Read a state that may be half changed, only to compare it. None if that fails."""
        with suppress(Exception):
            return self._read()
        return None

    def _read(self) -> bytes:
        server = self._control.cell.server
        return self._lease.site.encode_state(marked(server, server.hand_over()), "the result of hand_over")

    def _read_checked(self) -> bytes:
        """An object that has got too large a state by its start or by a merge may keep it, but may change it only to one that fits."""
        data = self._read()
        if len(data) > CHECKPOINT_BYTES and self._every_s is None and data != self.data:
            raise self._too_large(data)
        return data

    def _too_large(self, data: bytes) -> TooLarge:
        return TooLarge(
            f"the state of {self._one} has {len(data)} bytes, over the limit of {CHECKPOINT_BYTES}, so it cannot be saved. Keep what "
            "grows in a Table of a Durable. To keep a large state unsaved instead, define reconcile and set copy_every_s",
            size_bytes=len(data),
            limit_bytes=CHECKPOINT_BYTES,
        )

    def _take(self) -> None:
        """Raises what `hand_over` raises, `EncodeError` and `TooLarge`."""
        data = self._read_checked()
        if data != self.data:
            self._replace(data)
            if not self._has_changed:
                self._has_changed = True
                self._advise_if_impure()
        self._taken()

    def _advise_if_impure(self) -> None:
        if self._peek() != self.data:
            self._one.log.warning(
                "hand_over of %s has returned two different states in a row. It is called after each message, so it must change "
                "nothing, and read no clock. Release resources in terminate [advice]",
                self._one,
            )

    def _try_to_take(self) -> bool:
        """If the state cannot be copied, the object crashes, and so goes back to the last copy."""
        try:
            self._take()
        except BaseException as error:  # noqa: BLE001 -- whatever the user's class raises
            reachable("shards: a state cannot be copied")
            cell: Any = self._control.cell
            crash(cell, error)
            self._spoil(RemoteError(*exception_parts(error)))
            cell.go_on()
            if isinstance(error, KeyboardInterrupt):
                cell.kernel.scheduler.pass_on(error)
            return False
        return True

    def _taken(self) -> None:
        """The copy equals the memory."""
        if self._is_unsent and self._one.used:
            self._replace(self.data)
        if self.is_stale:
            self.is_stale = False
            if not self._is_dirty:
                self._note_progress()
        self._is_halfway = False
        self._follow(self.data)
        works = self._tasks > 0 or self._control.cell.reentrant_calls() > 0
        if self._every_s is not None:
            if works:
                self._mark_stale()
        elif works is not self.has_work:
            self.has_work, saves = works, self._lease.site.saves
            (saves.watch if works else saves.unwatch)(self)
        if self._uncopied:
            uncopied, self._uncopied, self._is_current = self._uncopied, (), True
            for waiting in uncopied:
                self._keep(waiting)

    def _works(self) -> bool:
        """Whether it has `run`, a job, a task or a reentrant call."""
        return self._count_tasks() > 0 or self._control.cell.reentrant_calls() > 0

    def _count_tasks(self) -> int:
        dependents = self._control.dependents
        return len(dependents) if dependents is not None and dependents.used else 0

    def _replace(self, data: bytes) -> None:
        self.data = data
        self._is_unsent = self._is_unsavable = False
        self._is_dirty = True
        if not self._is_planned or self not in self._lease.site.saves.unsaved:
            self._plan()

    def _mark_stale(self) -> None:
        if not self.is_stale:
            self.is_stale = True
            self._plan()

    def _plan(self) -> None:
        site = self._lease.site
        if self not in site.saves.unsaved:
            site.saves.unsaved[self] = site.now()
        if not self._is_planned:
            self._is_planned = True
            site.saves.plan(self, self._every_s or SAVE_S)

    def save_first_copy(self) -> None:
        """The object goes on from its memory. Its changes are older than this copy, so they do not wait again."""
        if self._is_dirty:
            self._lease.site.saves.plan(self, 0.0)

    def _note_progress(self) -> None:
        """What is still unsaved is new."""
        self._lease.site.saves.unsaved.pop(self, None)
        if (self._is_dirty or self.is_stale) and not self.is_over:
            self._plan()

    def visit(self) -> "asyncio.Task[None] | None":
        """See `Visited`. A copy that cannot be taken now follows the message in progress."""
        self._is_planned = False
        if self.is_over:
            return None
        if self.has_work or self.is_stale:
            self._is_wanted = True
            self.renew(self._control.cell.has_whole_state())
        return self._write_soon()

    # Answers

    def _keep(self, waiting: _Waiting) -> None:
        if self._failure is not None:
            waiting.answer.fail(self._failure)
        elif not self._is_current:
            self._is_wanted = self._is_wanted or self._every_s is not None
            self._uncopied = self._uncopied or []
            self._uncopied.append(waiting)
        elif waiting.needs_save and self._write_soon() is not None:
            self._unsaved = self._unsaved or []
            self._unsaved.append(waiting.answer)
        else:
            waiting.answer.send()

    def _as_answer(self, *, needs_save: bool) -> "asyncio.Future[bool]":
        """Wait as an answer does, from now on. The result is False if the answer would fail."""
        done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        def end(succeeded: bool, *_: object) -> None:
            if not done.done():
                done.set_result(succeeded)

        self._keep(_Waiting(Answer(partial(end, True), partial(end, False)), needs_save))
        return done

    async def _wait(self, *, needs_save: bool) -> None:
        """Raises `ClaimLost`."""
        if not await self._as_answer(needs_save=needs_save):
            raise ClaimLost(self._one.term, self._one.fence)

    async def before_item[T](self, item: T) -> T:
        """Wait until an item of a stream may leave. Raises `ClaimLost`."""
        is_whole = self._control.cell.has_whole_state()
        if not (self.is_over or self.renew(is_whole)):
            item = detached(self._lease.site.kernel, item)
            if is_whole and not self._is_current:
                self._follow(self._peek())  # it waits with a whole state
            await self._wait(needs_save=self._replies_wait)
        return item

    def is_midway(self) -> bool:
        """Whether the message in progress may have changed the state since the last copy."""
        if self.is_over or self._is_harmless or self._every_s is not None:
            return False
        return self._peek() != (self._before_step or self.data)

    # Checkpoints

    async def save(self) -> bool:
        """Wait until the store has what the running code has changed. Returns False if the state is too large for that.

        Raises `ClaimLost`, and as `_take` does.
        """
        return await self._save(self._copy_soon(), None)

    def checkpoint(self, merged: int | None) -> Rest:
        """Begin a `save` that raises `TooLarge` instead. In `reconcile`, which has `merged` a parked state, it ends the merge."""
        return partial(self._save_all, self._copy_soon(), merged)

    async def _save_all(self, copied: _Copied, merged: int | None) -> None:
        if not await self._save(copied, merged):
            raise self._too_large(self.data)

    def checkpoint_of(self, data: bytes, write: _Write, merged: int | None) -> Rest:
        """Begin to save a state that the user has given. Its rest raises what `write` raises, and `ClaimLost`.

        If that is the memory, a copy stands for it. Any other state becomes the copy, and its caller is expected to assign it.
        """
        is_memory = len(data) <= CHECKPOINT_BYTES and data == self._peek()
        give = partial(self._give, data, write, asyncio.current_task())
        if not (self.is_merging or is_memory):
            return give()
        copied = self._copy_soon()
        if copied is None and not self.is_merging:
            return partial(self._write_copy, write)
        if is_memory:
            return partial(self._save_impatiently, copied, write, merged)
        return partial(self._give_in_merge, copied, data, give, merged, self.last_merge)

    async def _save_impatiently(self, copied: _Copied, write: _Write, merged: int | None) -> None:
        """A message that stays halfway may be waiting for this checkpoint, so its half is saved in the end."""
        while not await self._wait_for_copy(copied, merged, takes=True):
            if not (self._checkpoints or self.is_merging) and (data := self._peek()) is not None:
                await self._give(data, write, asyncio.current_task())()
                return
            self._advise_on_wait()
        await self._save_all(copied, merged)

    async def _give_in_merge(
        self,
        copied: _Copied,
        data: bytes,
        give: Callable[[], Rest],
        merged: int | None,
        last_merge: int | None,
    ) -> None:
        """A state that lacks the merge would undo it, so it passes only while that has changed nothing."""
        if data == self._peek():  # it was assigned between the call and now
            await self._save_all(self._copy_soon(), merged)
            return
        await self._wait_for_copy(copied, merged, takes=False)
        if (
            self.is_merging and not self.is_reconciling
        ):  # that was the copy before the merge, which an error would end
            await self._wait_for_copy(self._copy_soon(), merged, takes=False)
        if merged is not None and self._ends_merge():
            await self.save_merged(data, merged)
        elif self.is_merging and self.last_merge == last_merge and self._may_copy(is_whole=False):
            rest = give()
            await rest()
        else:
            raise ClaimLost(self._one.term, self._one.fence)

    async def _write_copy(self, write: _Write) -> None:
        """Make one attempt, so that the caller learns of an outage. The copy stays, and may be saved later."""
        self._attempts += 1
        try:
            async with self._writing():
                self._require_unspoilt()
                await write(data := self.data)
                self._is_dirty = data is not self.data
                self._note_progress()
        except NoQuorum as error:
            raise OutcomeUnknown(f"the state of {self._one} is not saved yet: {error}") from error
        finally:
            self._attempts -= 1

    async def _after_checkpoints(self) -> None:
        """Wait until the given states so far are written, and their callers have gone on."""
        if self._checkpoints:
            await asyncio.wait(self._checkpoints)
            for _ in range(CALLER_TURNS):
                await asyncio.sleep(0)

    def _copy_soon(self) -> _Copied:
        """Take a copy now if that is possible. Otherwise return the wait for the next one. Raises as `save` does."""
        self._require_unspoilt()
        if self.is_over:
            return None
        is_whole = self._control.cell.has_whole_state()
        if self._may_copy(is_whole=is_whole) and not self._checkpoints:
            self._take()
            return None
        if self._is_unchanged():
            return None
        reachable("shards: a checkpoint waits for a message or a merge")
        if is_whole and not self.is_merging:
            self._follow(self._peek())  # it waits with a whole state
        self._is_current, self._is_wanted = False, True
        return self._as_answer(needs_save=False)

    async def _save(self, copied: _Copied, merged: int | None) -> bool:
        while not await self._wait_for_copy(copied, merged, takes=True):
            self._advise_on_wait()
        if merged is not None and self._ends_merge():
            await self.save_merged(self._read(), merged)
            return True
        if not self.is_over or self.is_spoilt:
            await self._wait_for_save()
        return self.is_over or len(self.data) <= CHECKPOINT_BYTES

    async def _wait_for_copy(self, copied: _Copied, merged: int | None, *, takes: bool) -> bool:
        """Returns False after `PATIENCE_S`. Raises as `save` does.

        A message that awaits the running code cannot end first, so the checkpoint is then its own: it `takes` the copy, or ends the merge.
        """
        waited_s, (shortest_s, longest_s) = 0.0, LOOKS_S
        while copied is not None and not copied.done():
            if merged is not None and self._ends_merge():
                return True
            if (
                takes
                and not (self.is_merging or self._checkpoints)
                and self._control.cell.awaits_running_code()
            ):
                self._take()
            elif waited_s >= PATIENCE_S:
                return False
            else:
                waited_s += (look_s := min(shortest_s + waited_s, longest_s))
                with suppress(TimeoutError):
                    async with self._lease.site.lease_time().timeout(look_s):
                        await asyncio.shield(copied)
        if copied is not None and not copied.result():
            raise ClaimLost(self._one.term, self._one.fence)
        return True

    def _ends_merge(self) -> bool:
        """Whether the running code is `reconcile` itself, and no task that this has only started."""
        return self.is_reconciling and self._control.cell.has_whole_state()

    async def _wait_for_save(self) -> None:
        self._is_current = True
        await self._wait(needs_save=True)

    def _advise_on_wait(self) -> None:
        request = self._control.cell.current_request()
        self._lease.site.kernel.limited_log.warning(
            "a checkpoint or a job of %s waits for the end of %s, which has changed the state or started a task. If that waits for "
            "them too, it never ends. Mark a method that waits for long @quorate.reentrant [advice]",
            self._one,
            "a message" if request is None else request.method,
        )

    def _give(self, data: bytes, write: _Write, caller: object) -> Rest:
        """Write a state that the task `caller` has given, after the earlier ones. From now until then, no copy is taken."""
        cell = self._control.cell
        is_whole = cell.has_whole_state()
        is_message = cell.runs_plain_handler() or (is_whole and cell.awaits_running_code())
        is_own = is_message and not self.is_merging
        message = (cell.current_request() or cell.last_message()) if is_own else None
        self._end_pause(self.pause)  # or checkpoints in a row would let no message pass
        if self._uncopied and not is_own:
            self.renew(is_whole)  # or checkpoints in a row would keep those answers waiting
        if is_own:
            self._follow(data if self.has_work else None)
        task = self._lease.site.task(self._write_given(data, write))
        self._checkpoints += (task,)
        self.is_held = True
        is_direct = False

        def ended(_: object) -> None:
            self._checkpoints = tuple(one for one in self._checkpoints if one is not task)
            self.is_held = bool(self._checkpoints)
            if task.cancelled() or task.result():
                self._is_wanted = True  # the store may have a state that is never assigned
                if is_own and cell.last_message() is message:
                    self._before_step, self._is_harmless = None, False  # the copy may lack its changes
            if self.data is data and not self._lease.valid():
                self.spoil()  # the state is never assigned, so the memory would undo it in a merge
            if not is_direct:
                self._end_pause(self.pause)
                self.pause = Pause()
            self._renew_after(CALLER_TURNS, self.pause)

        async def rest() -> None:
            nonlocal is_direct
            is_direct = asyncio.current_task() is caller
            if error := await task:
                raise error

        task.add_done_callback(ended, context=Context())
        return rest

    async def _write_given(self, data: bytes, write: _Write) -> Exception | None:
        """Returns the error for the caller. While the write may have happened, the next owner may begin with it, so it is the copy."""
        async with self._writing():
            before = self.data
            try:
                if self.is_over or self.is_spoilt:
                    return ClaimLost(self._one.term, self._one.fence)
                self._replace(data)
                await write(data)
            except Exception as error:  # noqa: BLE001 -- it is raised where the checkpoint is awaited
                if isinstance(error, QuorateError) and not isinstance(error, OutcomeUnknown):
                    self.data = before
                return error
            self._is_dirty = self.is_stale = False
            self._note_progress()
        await self._lease.decided()  # until then, its caller waits at the gate
        return None

    def _renew_after(self, turns: int, pause: Pause | None) -> None:
        is_assigned = pause is not None and self._peek() == self.data
        if turns and not is_assigned:
            again = partial(self._renew_after, turns - 1, pause)
            self._lease.site.kernel.loop.call_soon(again, context=Context())
        else:
            self._renew_between_messages()
            self._end_pause(pause)

    def _end_pause(self, pause: Pause | None) -> None:
        if pause is not None and pause is self.pause:
            self.pause = None
            pause.end()

    def _renew_between_messages(self) -> None:
        if not self.is_over:
            self.renew(self._control.cell.has_whole_state())

    # Writes

    def doubt(self) -> None:
        """The store may have lost the copy."""
        self._replace(self.data)

    def _writing(self) -> asyncio.Lock:
        if self._lock is None:
            self._lock = asyncio.Lock()
        return self._lock

    def _can_write(self) -> bool:
        return self._is_dirty and not (self._is_unsavable or self.is_over)

    def _write_soon(self) -> "asyncio.Task[None] | None":
        """Returns the task that saves the copy, unless there is nothing to wait for."""
        self._is_due = self._writer is not None
        if self._writer is None and self._can_write():
            self._writer = self._lease.site.task(self._write_all())
        return self._writer

    async def _write_all(self) -> None:
        """What changes during one write shares the next."""
        lease = self._lease
        try:
            while await lease.persist(self._write):
                is_due, self._is_due = self._is_due, False
                if not (self._can_write() and (is_due or self._unsaved or self._replies_wait)):
                    return
            self._fail_unsaved()
        finally:
            if self._writer is asyncio.current_task():
                self._writer = None
                if not (self._checkpoints or self._attempts or self.is_merging):
                    self._lock = None  # a node may have very many objects

    async def _write(self) -> None:
        async with self._writing():
            await self._one.not_retiring()
            covered = len(self._unsaved)
            if self._can_write():
                await self._secure_copy()
        if not self._is_dirty or self._is_unsavable:
            covered = len(self._unsaved)
        if covered and self._unsaved:
            answers, self._unsaved = self._unsaved[:covered], self._unsaved[covered:]
            for answer in answers:
                answer.send()

    async def _secure_copy(self) -> None:
        """Hold the lock. Raises as `Lease.txn` does, except `TooLarge`."""
        data = self.data
        try:
            await self._one.secure(data, has_merged=False)
        except TooLarge as error:
            self._is_unsavable = data is self.data
            self._one.log.warning("the state of %s is kept only in memory: %s", self._one, error)
        else:
            self._is_dirty = data is not self.data
            self._note_progress()

    def _fail_unsaved(self) -> None:
        unsaved, self._unsaved = self._unsaved, ()
        text = f"{self._one} was stopped before its state was saved, so the outcome of the call is unknown"
        for answer in unsaved:
            answer.fail(CalleeExited(text, "its node may no longer run it"))

    # A merge

    async def merge(self, reconcile: Callable[[], Awaitable[None]], fence: int) -> None:
        """Save the copy, run `reconcile` for the parked state with this fence, and save the result with its mark.

        Raises what `reconcile` raises, `ClaimLost`, and as `_take` does. The caller has to `spoil` the copy then, and end the object.
        """
        self.is_merging, self._is_current = True, False
        try:
            await self._after_checkpoints()
            async with self._writing():
                self._require_unspoilt()
                self._take()
            await self.settle()
            await self._persist(self._write)
            if self._is_unsavable:
                await self._persist(self._one.mark_merge)
            self._require_unspoilt()
            if self._works():
                self._follow(self._peek())
            self.is_reconciling = True
            await reconcile()
            self._require_unspoilt()
            if self.is_over:
                return
            if self.last_merge == fence:
                await self.save()
            else:
                await self.save_merged(self._read(), fence)
        finally:
            self.is_merging = self.is_reconciling = False

    async def save_merged(self, data: bytes, fence: int) -> None:
        """End a merge with its save, also from inside `reconcile`. Raises `ClaimLost`.

        Both sides have acknowledged their changes, so the result is kept whatever its size.
        """
        self.is_reconciling, self._before_step = False, None
        if self._checkpoints:  # its caller may assign a state that lacks the merge
            self.spoil()
        self._require_unspoilt()
        if self._can_write():  # by its work, while the merge was harmless
            await self._persist(self._write)
        if len(data) > CHECKPOINT_BYTES or self._is_unsavable:
            reachable("shards: a merged state is too large for the store")
            await self._persist(self._one.mark_merge)
            self._one.hold_merge(fence)
            self._replace(data)
            await self._persist(self._write)
        else:
            async with self._writing():
                self._one.hold_merge(fence)
                await self._persist(partial(self._one.secure, data, has_merged=True))
                self.data = data
        self.last_merge, self.is_merging = fence, False

    async def _persist(self, write: Callable[[], Awaitable[None]]) -> None:
        if not await self._lease.persist(write):
            raise ClaimLost(self._one.term, self._one.fence)

    # The end

    def catch_up(self) -> None:
        """The lease has ended, so a copy that is taken only now and then is needed."""
        if self.is_stale or self.has_work:
            self._is_wanted = True
            self._renew_between_messages()

    def interrupt(self) -> None:
        """The ownership is over, so no write may begin."""
        writer, self._writer = self._writer, None
        if writer is not None:
            writer.cancel()
        for task in self._checkpoints:
            task.cancel()
        self._fail_unsaved()

    async def settle(self) -> None:
        """No message is in progress, and none will begin. Wait until no answer waits, and no write is under way."""
        if self._checkpoints:
            await asyncio.wait(self._checkpoints)
        if self._uncopied and not self.is_merging:
            self.renew(True)
        while self._writer is not None:
            await asyncio.wait([self._writer])

    async def flush(self) -> None:
        """The process has exited. Wait until the copy is saved, or the ownership is over."""
        self.spoil()
        await self.settle()
        if (writer := self._write_soon()) is not None:
            await asyncio.wait([writer])

    def finish(self) -> None:
        """The object stops in order, and is not `busy`. Take its last copy, unless its memory is spoilt. Raises as `_take` does."""
        if not self.is_spoilt:
            self.data = self._read_checked()
            self.is_stale = False

    def close(self, *, is_deleted: bool = False) -> None:
        """No further copy or write follows. Only if the state `is_deleted` do the answers that wait need neither."""
        self.is_over = True
        self._control.copier = None
        saves = self._lease.site.saves
        saves.unwatch(self)
        saves.unsaved.pop(self, None)
        if is_deleted:
            answers = [*self._unsaved, *[waiting.answer for waiting in self._uncopied]]
            self._unsaved = self._uncopied = ()
            for answer in answers:
                answer.send()
        else:
            self.spoil()
            self.interrupt()
