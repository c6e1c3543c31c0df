"""The child processes of a runner, for `def` functions and `def` generators. Both sides are here.

Blocking work in the runner's own process would cost it its links and its session. A child imports the same application as the
runner, so it has the same exports, and finds a function by its exported name. The runner first asks for its `VERSION`. Then it
sends `CALL`, or `OPEN` and then `NEXT` for each further item, or `CLOSE`. The child answers each message with one. Invariants:

* A child gets work only if it has the runner's version. The files may have changed since the runner has imported them.
* A child does one call at a time, and only while the runner's session certainly lives. Before its first call it only imports.
* When a call ends, its function no longer runs: the child is idle, or nothing is left of it.
"""

import asyncio
import inspect
import signal
import sys
import traceback
from collections.abc import AsyncGenerator, Callable, Generator, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from quorate.core.children.guard import EXITED
from quorate.core.children.interpreter import Parent, ToParent
from quorate.core.children.program import end_call, require_result
from quorate.core.children.worker import GRACE_S, Worker
from quorate.core.errors import (
    DecodeError,
    EncodeError,
    NotCallable,
    RemoteError,
    ResultLost,
    TooLarge,
)
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.ports import Child, Runtime
from quorate.core.runtime.timers import timeout
from quorate.core.values.codec import Codec
from quorate.core.values.exports import Exports, declared
from quorate.core.values.text import exception_parts

from .errors import RunnerLost

CALL, OPEN, NEXT, CLOSE, VERSION = range(5)
VALUE, DONE, RAISED, LOST, REFUSED, BROKEN = range(6)


def blocks(fn: object) -> bool:
    """Whether an exported object is a `def` function or a `def` generator, and so runs in a child."""
    return (
        callable(fn)
        and not isinstance(fn, type)
        and not (inspect.iscoroutinefunction(fn) or inspect.isasyncgenfunction(fn))
        and declared(fn) is fn
    )


class OtherVersion(Exception):
    """A new child has imported another version than the runner's. It got no work."""


class Host(Protocol):
    """What `Workers` needs of `node.lowlevel`."""

    @property
    def runtime(self) -> Runtime: ...

    @property
    def kernel(self) -> Kernel: ...


class Workers:
    """The runner's side. It has a child for each call in progress, and keeps it for the next one.

    `lasts_s()` is for how many seconds the session certainly lasts. All real children run the `main` of `first`.
    """

    def __init__(
        self, host: Host, lasts_s: Callable[[], float], first: Worker | None = None, version: str = ""
    ) -> None:
        self._host = host
        self._version = version
        self._lasts_s = lasts_s
        self._main = None if first is None else first.main
        self._all = [] if first is None else [first]
        self._idle = self._all.copy()
        self._closed = False

    def warm(self) -> None:
        """Have a child ready for the next call, unless the node exports nothing that needs one."""
        if any(map(blocks, self._host.kernel.exports.exported)):
            with suppress(NotCallable):  # the next call reports it
                self._idle.append(self._idle_worker())
        else:
            while self._idle:
                self._idle.pop().child.kill()

    async def call(
        self,
        fn: Callable[..., object],
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        accepted: Callable[[], None] | None = None,
    ) -> Any:
        """Return the result of an exported function. If this is cancelled, it stops the child, and waits for its end.

        `accepted` is called when a child is ready for it. Raises `RemoteError` if the function raised, `ResultLost`, `RunnerLost`
        if the child has died, `NotCallable` and `OtherVersion`.
        """
        request = self._request(CALL, fn, args, kwargs)
        if not (worker := self._idle_worker()).leased:
            worker = await self._admitted(worker, fn)
        if accepted is not None:
            accepted()
        reply = await self._ask(worker, request, fn)
        self._idle.append(worker)
        return self._value(reply)

    async def stream(
        self, fn: Callable[..., object], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> AsyncGenerator[Any, None]:
        """Yield the items of an exported generator, which runs only while its next item is awaited. Raises as `call` does."""
        request = self._request(OPEN, fn, args, kwargs)
        if not (worker := self._idle_worker()).leased:
            worker = await self._admitted(worker, fn)
        while (reply := await self._ask(worker, request, fn))[0] == VALUE:
            try:
                yield self._value(reply)
            except BaseException:
                with suppress(TimeoutError, RunnerLost):
                    async with timeout(self._host.kernel.clock, GRACE_S):
                        await self._ask(worker, [CLOSE], fn)
                    self._idle.append(worker)
                raise
            request = [NEXT]
        self._idle.append(worker)
        if reply[0] != DONE:
            self._value(reply)

    async def close(self) -> None:
        """Stop all children, and wait until nothing is left of them."""
        self._closed = True
        for worker in self._all:
            worker.child.stop()
        for worker in self._all:
            await worker.child.ended()

    def _request(
        self, verb: int, fn: Callable[..., object], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> list[object]:
        kernel = self._host.kernel
        attachments: list[bytes] = []
        data = kernel.codec.encode_attached([list(args), dict(kwargs)], attachments, "arguments")
        return [verb, kernel.exports.name_of(fn), data, *attachments]

    async def _admitted(self, worker: Worker, fn: object) -> Worker:
        """Returns a child that is ready. A SIGTERM for the whole service ends one that still imports, so another takes its place."""
        try:
            await self._admit(worker, fn)
        except RunnerLost:
            if worker.child.ending != (EXITED, -signal.SIGTERM):
                raise
            if not (worker := self._idle_worker()).leased:
                await self._admit(worker, fn)
        return worker

    async def _admit(self, worker: Worker, fn: object) -> None:
        """Prepare a child for its first call."""
        try:
            worker.child.lease(self._lasts_s)
        except OSError as error:
            raise _not_started(error) from error
        worker.leased = True
        if (found := (await self._ask(worker, [VERSION], fn))[1]) != self._version:
            worker.child.kill()
            raise OtherVersion(f"its files now have the version {found!r}, and not {self._version!r}")

    def _idle_worker(self) -> Worker:
        while self._idle:
            if (worker := self._idle.pop()).child.running:
                return worker
        if self._closed:
            raise _not_started("the runner is stopping")
        if (simulated := self._host.runtime.start_child) is not None:
            exports = self._host.kernel.exports
            worker = Worker(partial(work, lambda: (exports, self._version)), simulated)
        elif self._main is None:
            raise _not_started("that needs `quorate runner`, and is not possible on Windows")
        else:
            try:
                worker = Worker(self._main)
            except OSError as error:
                raise _not_started(error) from error
        self._all = [*[one for one in self._all if one.child.ending is None], worker]
        return worker

    async def _ask(self, worker: Worker, request: Sequence[object], fn: object) -> list[Any]:
        """Return the child's answer. If this raises, the child has ended or is being killed."""
        child = worker.child
        try:
            reply: list[Any] | None = await child.exchange(request)
        except asyncio.CancelledError:
            child.stop()
            await self._replace(child)
            raise
        except BaseException:
            child.kill()
            raise
        if reply is not None and reply[0] != BROKEN:
            return reply
        await self._replace(child)
        if reply is not None:
            raise NotCallable(reply[1])
        name, ending = self._host.kernel.exports.name_of(fn), child.ending
        raise RunnerLost(f"the process of {name} {ending}, so the outcome is unknown")

    async def _replace(self, child: Child) -> None:
        """Wait for the end of a child, which gets `GRACE_S` for it. Then start another one, unless one is idle."""
        try:
            with suppress(TimeoutError):
                async with timeout(self._host.kernel.clock, GRACE_S):
                    await child.ended()
        finally:
            child.kill()
        await child.ended()
        if self._lasts_s() > 0:
            self.warm()

    def _value(self, reply: list[Any]) -> Any:
        kind = reply[0]
        if kind == VALUE:
            try:
                return self._host.kernel.codec.decode_attached(reply[1], reply[2:])[0]
            except DecodeError as error:
                raise _lost(error) from error
        if kind == RAISED:
            raise RemoteError(*reply[1:])
        raise _lost(reply[1]) if kind == LOST else NotCallable(reply[1])


def _not_started(why: object) -> NotCallable:
    return NotCallable(f"the runner cannot start a process for a `def` function: {why}; nothing happened")


def _lost(why: object) -> ResultLost:
    return ResultLost(f"the call was carried out, but its result cannot be sent: {why}")


def work(load: Callable[[], tuple[Exports, str]], parent: ToParent | None = None) -> None:
    """The child's side. `load` imports the application, and returns its exports and version. A simulation passes its own `parent`."""
    try:
        exports, version = load()
    except Exception, SystemExit:  # noqa: BLE001 -- whatever the application's import raises
        why = traceback.format_exc().rstrip()[-10_000:]
        parent = parent or Parent()
        parent.receive()
        text = "the process for `def` functions cannot import the runner's application, so nothing happened"
        parent.send([BROKEN, f"{text}:\n{why}"])
        return
    parent = parent or Parent()
    parent.take_charge()
    calls = _Calls(exports, version, parent)
    try:
        while not parent.terminated:
            calls.answer(parent.receive())
    except SystemExit:
        if not parent.terminated:
            raise
    finally:
        parent.ignore_sigterm()  # it must not interrupt the program's exit handlers
    calls.close()


class _Calls:
    """Runs the functions in a child."""

    def __init__(self, exports: Exports, version: str, parent: ToParent) -> None:
        self._version = version
        self._parent = parent
        self._functions = {exports.name_of(one): one for one in exports.exported if blocks(one)}
        self._codec = Codec(exports, elements_limit=sys.maxsize)  # the runner applies its own limit
        self._items: Iterator[object] | None = None

    def answer(self, request: list[Any]) -> None:
        try:
            try:
                reply = self._run(request)
            finally:
                if self._items is None:
                    end_call()
        except (Exception, SystemExit, KeyboardInterrupt, asyncio.CancelledError) as error:  # noqa: BLE001 -- the user's
            reply = [RAISED, *exception_parts(error)]
        if not self._parent.terminated:  # if the function has caught that exception, it may not have finished
            self._parent.send(reply)

    def close(self) -> None:
        """Run the `finally` blocks of the open generator."""
        items, self._items = self._items, None
        if isinstance(items, Generator):
            items.close()

    def _run(self, request: list[Any]) -> list[object]:
        verb = request[0]
        if verb == NEXT:
            return self._next()
        if verb == CLOSE:
            self.close()
            return [DONE]
        if verb == VERSION:
            return [VALUE, self._version]
        name = request[1]
        if (fn := self._functions.get(name)) is None:
            why = f"the process for `def` functions has imported the runner's application, which does not export {name} there"
            return [REFUSED, f"{why}; nothing happened. Export it when the node is created"]
        try:
            args, kwargs = self._codec.decode_attached(request[2], request[3:])
        except DecodeError as error:
            why = f"the arguments of {name} cannot be passed to its process: {error}"
            return [REFUSED, f"{why}; nothing happened. Only an `async def` function can take references"]
        result = fn(*args, **kwargs)
        if verb == OPEN:
            self._items = iter(result)
            return self._next()
        require_result(fn, result)
        return self._encoded(result, "result")

    def _next(self) -> list[object]:
        items, self._items = self._items, None
        assert items is not None
        for item in items:
            self._items = items
            if (reply := self._encoded(item, "item"))[0] != VALUE:
                self.close()
            return reply
        return [DONE]

    def _encoded(self, value: object, what: str) -> list[object]:
        attachments: list[bytes] = []
        try:
            try:
                return [VALUE, self._codec.encode_attached([value], attachments, what), *attachments]
            except EncodeError:
                self._codec.encode(value, what)  # its error names the part of the value
                raise
        except (EncodeError, TooLarge) as error:
            return [LOST, str(error)]
