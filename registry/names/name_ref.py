"""References that follow the owner of a name, and the requests that go to the owner's node.

A message goes to the node that has the owner according to this node's copy. That node delivers it only if one of its processes
has a valid or paused claim to the name. Otherwise it refuses a call, and the caller asks who the owner is now; and it passes a cast on.
So an outdated copy costs time, but never reaches a former owner.

A message to the name of a singleton goes to its proxy on this node, which follows it.

Nothing is kept for a name, except the casts that wait for its owner.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from contextvars import Context, copy_context
from dataclasses import dataclass
from types import FunctionType
from typing import TYPE_CHECKING, Any, TypeVar

from quorate.consensus import NoQuorum, OutcomeUnknown, StoreError, StoreStopped
from quorate.core import (
    BackgroundTasks,
    Busy,
    CalleeExited,
    CallTimeout,
    Code,
    DecodeError,
    EncodeError,
    GenServer,
    MonitorRef,
    NodeDown,
    NoProcess,
    NotConnected,
    Pid,
    Process,
    ProcessNode,
    QuorateError,
    Ref,
    Request,
    TooLarge,
    method_name,
    node_itself,
    sleep,
    timeout,
)
from quorate.core.processes.overload import Passage
from quorate.core.processes.time_limit import TimeLimit
from quorate.core.scheduling.call_context import current_call_chain
from quorate.core.scheduling.output_gate import OUTPUT_GATE
from quorate.core.scheduling.tracing import CALL, CAST
from quorate.core.servers.late_calls import call_until
from quorate.core.servers.repeats import IDEMPOTENT, name_whole_timeout, repeat
from quorate.registry.errors import OwnerExited, OwnerTimeout, OwnerUnreachable
from quorate.registry.groups.changes import Watchers
from quorate.registry.records.keys import NAMES, decode_name

from .available import AvailableNames
from .merge_screen import MergeScreen
from .registration import Entry, Scope
from .singleton_names import SingletonEntry, SingletonNames
from .strong import StrongNames

S_co = TypeVar("S_co", bound=GenServer, covariant=True)
Names = StrongNames | AvailableNames
Address = tuple[Scope, bytes]  # of a name
Owner = Pid | Ref[Any]  # a registered process, or a singleton
Finder = Callable[[bytes, float | None], Awaitable[Entry | SingletonEntry | None]]

DELIVER, COMPARE_AND_SET = "names.deliver", "names.compare_and_set"  # the calls between nodes
PLAIN = ""  # the method of a message for `handle_info`
HOPS = 2  # how often a cast is passed on
HELD_LIMIT = 10_000  # casts that wait for owners on one node
HELD_LIMIT_BYTES = 64 * 1024 * 1024
CLOSE_S = 1.0  # for them, when the node closes
SLICE = 200  # of them, sent in one turn of the loop
RETRY_S = 0.2  # before an owner that has refused a call, or cannot be reached, is tried again
_NO_SERIAL = 2**63 - 1


class NameRef(Ref[S_co]):
    """A reference to whichever process owns a name. It can be sent to other nodes. See `Registry.named`."""

    __slots__ = ("_cast_chain", "_kind", "_router", "address")

    def __init__(
        self, router: "NameRouter", address: Address, timeout_s: float | None, kind: type | None = None
    ) -> None:
        self._kernel, self._timeout_s = router.kernel, timeout_s
        self._router = router
        self.address = address
        self._kind = kind  # of the `Name`; it is not sent to other nodes
        self._cast_chain: tuple[Pid, ...] = ()

    if not TYPE_CHECKING:  # the signatures are those of `Ref`

        @property
        def pid(self):
            """The owner as far as this node knows. If it knows none, a pid that no process has."""
            owner = self._router.peek_owner(self.address)
            if isinstance(owner, Ref):
                return owner.pid
            return owner or Pid(self._kernel.name, self._kernel.creation, _NO_SERIAL)

        async def call(self, method, /, *args, **kwargs):
            """See `Registry.named`."""
            if (gate := OUTPUT_GATE.get()) is not None:
                args, kwargs = gate.calling(self, method, args, kwargs)
            if type(method) is not FunctionType or method not in self._kernel.call_types.settled:
                self._kernel.call_types.calling(method, self.pid, args, kwargs)
            if getattr(method, "_quorate_drops_late", False):
                return await call_until(self, method, args, kwargs)
            router = self._router
            call = router.call_idempotent if getattr(method, "_quorate_idempotent", False) else router.call
            request = Request(method_name(method), args, kwargs, None)
            if self._kernel.listener is not None:
                self._kernel.listener.sends(CALL, self, request.method, args, kwargs)
            if self._kernel.tracer is None:
                return await call(self.address, request, self._timeout_s, self._kind)
            with self._kernel.tracer.call(request.method, self) as request.trace:
                return await call(self.address, request, self._timeout_s, self._kind)

        def cast(self, method, /, *args, **kwargs):
            """See `Registry.named`."""
            if (
                (gate := OUTPUT_GATE.get()) is not None
                and method_name(method)
                and gate.holds(self, self.cast, (method, *args), kwargs)
            ):
                return
            if type(method) is not FunctionType or method not in self._kernel.call_types.settled:
                self._kernel.call_types.calling(method, self.pid, args, kwargs)
            if self._kernel.listener is not None:
                self._kernel.listener.sends(CAST, self, method_name(method), args, kwargs)
            trace = self._kernel.tracer and self._kernel.tracer.cast()
            request = Request(method_name(method), args, kwargs, None, self._cast_chain, trace)
            self._router.cast(self.address, request, self._kind)

    def send(self, message: object) -> None:
        """Send a plain message, as `cast` does."""
        if (gate := OUTPUT_GATE.get()) is not None and gate.holds(self, self.send, (message,), {}):
            return
        self._router.cast(self.address, Request(PLAIN, (message,), {}, None), self._kind)

    async def monitor(self, process: Process) -> MonitorRef:
        """Let `process` monitor the present owner. If there is none, it gets a `Down` with "noproc". Raises `NoQuorum`.

        For a singleton, this monitors its proxy, which outlasts moves and crashes.
        """
        scope, key = self.address
        entry = await self._router.finders[scope](key, None)
        return process.monitor(entry.pid if isinstance(entry, Entry) else self.pid)

    def within(self, timeout_s: float | None) -> "NameRef[S_co]":
        """See `Ref.within`."""
        return NameRef(self._router, self.address, super().within(timeout_s)._timeout_s, self._kind)

    def _for_merge(self) -> "NameRef[S_co]":
        """The ref that the running `merge` gets. Its casts carry the merge's mark, so the winner's calls back to the loser do too."""
        ref: NameRef[S_co] = NameRef(self._router, self.address, self._timeout_s, self._kind)
        ref._cast_chain = current_call_chain()
        return ref

    def __eq__(self, other: object) -> bool:
        return isinstance(other, NameRef) and self.address == other.address

    def __hash__(self) -> int:
        return hash(self.address)

    def __repr__(self) -> str:
        return f"Ref({_shown(self.address)})"


@dataclass(frozen=True, slots=True)
class _HeldCast:
    """A cast that waits for an owner. `encoded` has its arguments as they were, for another node; b"" if they cannot be sent."""

    request: Request
    encoded: bytes
    hops: int
    context: Context  # of its sender
    deadline: float
    kind: type | None


Held = deque[_HeldCast | asyncio.Event]
"""What waits for the owner of one name. An event stands for a call, which must not overtake the casts before it."""


class NameRouter:
    """Carries calls and casts by name to the owner, and serves those of other nodes. Each node has one."""

    def __init__(
        self,
        node: ProcessNode,
        scopes: Mapping[Scope, Names],
        singletons: SingletonNames,
        tasks: BackgroundTasks,
        screens: Mapping[Pid, MergeScreen],
    ) -> None:
        self.kernel = node.lowlevel.kernel
        self.scopes = scopes
        self.finders: Mapping[Scope, Finder] = {
            "strong": singletons.find,
            "available": scopes["available"].lookup,
        }
        self._singletons = singletons
        self._clock = node.lowlevel.runtime.clock
        self._tasks = tasks
        self._screens = screens  # of the processes with a merge in progress
        self._held: dict[Address, Held] = {}
        self._held_count = self._held_bytes = 0
        self._none_held = asyncio.Event()
        self._node = node
        self._links = Watchers()  # by the names of nodes
        node.on_nodes(lambda event: self._links.changed(event.node.encode(), None, 0))
        self.kernel.services[DELIVER] = self._serve_delivery
        self.kernel.services[COMPARE_AND_SET] = self._serve_compare_and_set
        self.kernel.codec.extend(NameRef, Code.NAME_REF, lambda ref: list(ref.address), self._received_ref)

    def ref(self, address: Address, kind: type | None = None) -> NameRef[Any]:
        return NameRef(self, address, self.kernel.config.call_timeout_s, kind)

    def _received_ref(self, plain: object) -> NameRef[Any]:
        match plain:
            case ["strong" | "available" as scope, bytes(key), *_]:
                decode_name(key[len(NAMES) :])
                return self.ref((scope, key))
        raise DecodeError(f"{plain!r:.100} is not a reference to a name")

    async def close(self) -> None:
        """Give the casts that wait a last moment."""
        with suppress(TimeoutError):
            async with timeout(self._clock, CLOSE_S):
                while self._held:
                    self._none_held.clear()
                    await self._none_held.wait()

    def peek_owner(self, address: Address, kind: type | None = None) -> Owner | None:
        """The owner according to this node's copy."""
        return self.scopes[address[0]].peek_owner(address[1]) or self._peek_singleton(address, kind)

    def _peek_singleton(self, address: Address, kind: type | None) -> Ref[Any] | None:
        return self._singletons.peek_ref(address[1], kind) if address[0] == "strong" else None

    async def wait_for(self, address: Address, kind: type | None = None) -> Owner:
        """Wait until a name has an owner, also through a time without a majority. Raises `StoreStopped`."""
        scope, key = address
        watchers = self._singletons.watchers if scope == "strong" else self.scopes[scope].watchers
        while not watchers.closed:
            with watchers.expect(key) as changed, suppress(NoQuorum):
                if scope == "strong":
                    self._singletons.follow()
                entry = await self.finders[scope](key, None)
                if type(entry) is Entry:
                    return entry.pid
                if entry is not None and (singleton := self._singletons.peek_ref(key, kind)) is not None:
                    return singleton
                await changed.wait()
        raise StoreStopped(f"{self.kernel.name} has stopped; nothing happened")

    # Calls

    def call_idempotent(
        self, address: Address, request: Request, timeout_s: float | None, kind: type | None
    ) -> Awaitable[Any]:
        lost: list[Pid] = []
        return repeat(
            self.kernel,
            IDEMPOTENT,
            timeout_s,
            lambda left_s, _: self.call(address, request, left_s, kind, lost),
        )

    async def call(
        self,
        address: Address,
        request: Request,
        timeout_s: float | None,
        kind: type | None,
        lost: list[Pid] | None = None,
    ) -> Any:
        """Look for the owner until one takes the call. `lost` collects the owners that the attempts of one call have lost."""
        limit = TimeLimit(self.kernel, timeout_s)
        left_s, tried = timeout_s, lost[-1] if lost else None
        owner = None if lost or address in self._held else self.scopes[address[0]].peek_owner(address[1])
        refusal: QuorateError | None = None
        while True:
            if owner is None:
                found = None
                with suppress(TimeoutError, StoreError):
                    async with limit.timeout():
                        found = await self._next_owner(address, tried, kind)
                left_s = limit.left_s()
                if found is None or (left_s is not None and left_s <= 0):
                    raise self._no_owner(address, timeout_s, refusal)
                if isinstance(found, Ref):
                    return await self._call_singleton(address, found, request, left_s, timeout_s)
                owner = found
            overload, way = self.kernel.overload, (owner.node, "", request.method)
            passage = await overload.admit(owner, way, left_s, owner) if overload.watching else None
            try:
                return await self._ask(address, owner, request, left_s, passage)
            except (NoProcess, NotConnected) as error:
                refusal = error
            except (NodeDown, CalleeExited, CallTimeout) as error:
                name_whole_timeout(error, left_s, timeout_s)
                if lost is not None:
                    lost.append(owner)
                raise _unknown(address, request.method, error) from error
            owner, tried = None, owner

    async def _call_singleton(
        self, address: Address, ref: Ref[Any], request: Request, left_s: float | None, timeout_s: float | None
    ) -> Any:
        sent = self._singletons.access().addressed(ref, request)
        try:
            return await self.kernel.ask(ref.pid, sent.method, sent.args, sent.kwargs, left_s, sent.trace)
        except NotConnected:
            raise
        except (NodeDown, CalleeExited, CallTimeout) as error:
            name_whole_timeout(error, left_s, timeout_s)
            if error.outcome == "no":
                raise NoProcess(str(error)) from error
            raise _unknown(address, request.method, error) from error

    def _ask(
        self, address: Address, owner: Pid, request: Request, timeout_s: float | None, passage: Passage | None
    ) -> Awaitable[Any]:
        method, args, kwargs = request.method, request.args, request.kwargs
        is_local = owner.node == self.kernel.name
        if is_local and not (self._screens and owner in self._screens):  # `_serve_delivery` tells a screen
            pid = self._owner_here(address)
            if request.trace:
                return self.kernel.ask(pid, method, args, kwargs, timeout_s, request.trace, passage)
            return self.kernel.call(pid, method, args, kwargs, timeout_s, passage)
        # If the call waited for the link, a timeout could not tell whether it has been sent.
        if not is_local and not self._node.is_linked(owner.node):
            self._node.lowlevel.reaches(owner.node, owner.creation)
            why = self._node.lowlevel.link_forbidden(owner.node) or f"there is no link to {owner.node}"
            raise NotConnected(f"{why}, so nothing was sent")
        fields = (*address, method, 0, *args)
        return self.kernel.ask(
            node_itself(owner.node), DELIVER, fields, kwargs, timeout_s, request.trace, passage
        )

    async def _next_owner(self, address: Address, tried: Pid | None, kind: type | None) -> Owner:
        """The owner, after the casts that wait for it. If that is still `tried`, this first waits a moment for another, or a link."""
        if (held := self._held.get(address)) is not None:
            held.append(turn := asyncio.Event())
            await turn.wait()
        names = self.scopes[address[0]]
        if tried is not None and names.peek_owner(address[1]) == tried:
            linked = tried.node == self.kernel.name or self._node.is_linked(tried.node)
            news = names.watchers.expect(address[1]) if linked else self._links.expect(tried.node.encode())
            with news as changed, suppress(TimeoutError):
                async with timeout(self._clock, RETRY_S):
                    await changed.wait()
        known = None if names.watchers.closed else self.peek_owner(address, kind)
        return known or await self.wait_for(address, kind)

    def _no_owner(
        self, address: Address, timeout_s: float | None, refusal: QuorateError | None
    ) -> QuorateError:
        scope, key = address
        names = self.scopes[scope]
        if isinstance(refusal, NotConnected) and names.peek_owner(key) is not None:
            return NotConnected(f"the owner of {_shown(address)} cannot be reached: {refusal}")
        stopped = timeout_s is None or names.watchers.closed
        why = f"{self.kernel.name} has stopped" if stopped else f"{timeout_s:g} s are over"
        return NoProcess(f"no owner of {_shown(address)} was found, and {why}; nothing happened")

    def _owner_here(self, address: Address) -> Pid:
        """The process of this node that has a valid or paused claim. Raises `NoProcess`."""
        claim = self.scopes[address[0]].claim(address[1])
        if claim is None or self.kernel.has_ended(claim.pid):
            raise NoProcess(f"no process of {self.kernel.name} has {_shown(address)}; nothing happened")
        return claim.pid

    def _serve_delivery(self, request: Request) -> None:
        match request.args:
            case ("strong" | "available" as scope, bytes(key), str(method), int(hops), *args):
                inner = Request(
                    method, tuple(args), request.kwargs, request.caller, request.chain, request.trace
                )
            case _:
                raise DecodeError("invalid message to a name")
        if request.caller is not None:
            pid = self._owner_here((scope, key))
            if self._screens and scope == "available" and pid in self._screens:
                self._screens[pid].arrives_by_name(inner, key)
            self.kernel.request(pid, inner)
        else:
            self._pass_on((scope, key), inner, hops + 1)

    # Casts

    def cast(self, address: Address, request: Request, kind: type | None) -> None:
        """Raises `Busy`, `EncodeError`, `TooLarge`, `SingletonConflict`."""
        owner = None if address in self._held else self.scopes[address[0]].peek_owner(address[1])
        if owner is None and address not in self._held and (singleton := self._peek_singleton(address, kind)):
            self._send_to_singleton(singleton, request)
        elif owner is None or not self._send(address, owner, request, 0):
            self._hold(address, request, 0, kind)

    def _pass_on(self, address: Address, request: Request, hops: int) -> None:
        """Deliver a cast from another node here, or else to the present owner."""
        if address in self._held or not self._send(address, self.kernel.pid, request, hops):
            if hops <= HOPS:
                self._hold(address, request, hops)
            else:
                self._dropped(address, "its owner keeps changing")

    def _send(self, address: Address, owner: Pid, request: Request, hops: int) -> bool:
        """Returns False if the owner is on this node, but has no valid claim."""
        if owner.node != self.kernel.name:
            fields = (*address, request.method, hops, *request.args)
            outer = Request(DELIVER, fields, request.kwargs, None, request.chain, request.trace)
            self.kernel.request(node_itself(owner.node), outer)
            return True
        try:
            pid = self._owner_here(address)
        except NoProcess:
            return False
        if request.method == PLAIN:
            self.kernel.send(pid, request.args[0])
        else:
            self.kernel.request(pid, request)
        return True

    def _send_to_singleton(self, ref: Ref[Any], request: Request) -> None:
        access = self._singletons.access()
        if request.method == PLAIN:
            access.send(ref, request.args[0])
        else:
            self.kernel.request(ref.pid, access.addressed(ref, request))

    def _hold(self, address: Address, request: Request, hops: int, kind: type | None = None) -> None:
        if self._held_count >= HELD_LIMIT or self._held_bytes >= HELD_LIMIT_BYTES:
            raise Busy(
                f"too many messages wait for the owners of names, so the one to {_shown(address)} was not sent"
            )
        encoded = b""
        with suppress(EncodeError, TooLarge):  # the owner may be on this node
            encoded = self.kernel.codec.encode([list(request.args), dict(request.kwargs)])
        held = self._held.get(address)
        if held is None:
            held = self._held[address] = Held()
            self._tasks.start(self._send_held(address, held))
        self._held_count += 1
        self._held_bytes += len(encoded)
        deadline = self._clock.monotonic() + self.kernel.config.call_timeout_s
        held.append(_HeldCast(request, encoded, hops, copy_context(), deadline, kind))

    async def _send_held(self, address: Address, held: Held) -> None:
        """Send the casts in order when there is an owner. Drop those that have waited as long as a call would."""
        try:
            while held:
                owner = self.peek_owner(address)
                if owner is None and isinstance(first := held[0], _HeldCast):
                    with suppress(TimeoutError, StoreError):
                        async with timeout(self._clock, first.deadline - self._clock.monotonic()):
                            owner = await self.wait_for(address)
                progress = self._send_some(address, held, owner)
                if held:
                    await sleep(self._clock, 0 if progress else RETRY_S)
        finally:
            if held:
                self._dropped(address, f"{self.kernel.name} has stopped")
            for one in held:
                if isinstance(one, asyncio.Event):
                    one.set()
            del self._held[address]
            if not self._held:
                self._none_held.set()

    def _send_some(self, address: Address, held: Held, owner: Owner | None) -> bool:
        """Send or drop a slice of the casts. Returns False if none has left the queue."""
        for count in range(min(SLICE, len(held))):
            first = held[0]
            if isinstance(first, asyncio.Event):
                first.set()
            elif self._send_late(address, first, owner):
                self._held_count -= 1
                self._held_bytes -= len(first.encoded)
            else:
                return count > 0
            held.popleft()
        return True

    def _send_late(self, address: Address, cast: _HeldCast, owner: Owner | None) -> bool:
        """Send or drop a cast. Returns False if it has to wait."""
        request = cast.request
        try:
            may_leave = owner is not None and (isinstance(owner, Ref) or owner.node != self.kernel.name)
            if may_leave and cast.encoded:
                args, kwargs = self.kernel.codec.decode(cast.encoded)
                request = Request(request.method, tuple(args), kwargs, None, (), request.trace)
            if isinstance(owner, Ref):
                self._peek_singleton(address, cast.kind)  # raises `SingletonConflict`
                cast.context.run(self._send_to_singleton, owner, request)
            elif owner is None or not cast.context.run(self._send, address, owner, request, cast.hops):
                if self._clock.monotonic() < cast.deadline:
                    return False
                self._dropped(address, "no owner was found in time")
        except QuorateError as error:
            self._dropped(address, str(error))
        return True

    def _dropped(self, address: Address, why: str) -> None:
        self.kernel.limited_log.warning("a message to %s was dropped: %s", _shown(address), why)

    # Metadata

    async def compare_and_set(self, address: Address, pid: Pid, version: int, metadata: object) -> bool:
        """See `Registry.compare_and_set`."""
        if pid.node == self.kernel.name:
            return await self.scopes[address[0]].compare_and_set(address[1], pid, version, metadata)
        fields, limit_s = (*address, pid, version, metadata), 2 * self.kernel.config.call_timeout_s
        try:
            answer = await self.kernel.ask(node_itself(pid.node), COMPARE_AND_SET, fields, {}, limit_s)
        except NotConnected:
            raise
        except (NodeDown, CallTimeout) as error:
            if error.outcome == "no":
                raise OwnerTimeout(*error.args).with_outcome("no") from None
            raise _unknown(address, "compare_and_set", error) from error
        if isinstance(answer, bool):
            return answer
        raise _REPORTED.get(answer[0], NoQuorum)(answer[1])

    def _serve_compare_and_set(self, request: Request) -> None:
        async def serve(names: Names, key: bytes, pid: Pid, version: int, metadata: object) -> None:
            try:
                request.reply(await names.compare_and_set(key, pid, version, metadata))
            except QuorateError as error:
                request.reply([type(error).__name__, str(error)])

        match request.args:
            case ("strong" | "available" as scope, bytes(key), Pid() as pid, int(version), metadata, *_):
                self._tasks.start(serve(self.scopes[scope], key, pid, version, metadata))
            case _:
                raise DecodeError("invalid request for compare_and_set")


_REPORTED: dict[str, type[QuorateError]] = {  # by another node; after any other error, nothing has happened
    "OutcomeUnknown": OutcomeUnknown,
    "DiskFailed": OutcomeUnknown,
    "EncodeError": EncodeError,
    "TooLarge": TooLarge,
}


def _shown(address: Address) -> str:
    scope, key = address
    return f"the {'available ' * (scope == 'available')}name {decode_name(key[len(NAMES) :])!r}"


def _unknown(address: Address, method: str, error: NodeDown | CalleeExited | CallTimeout) -> OutcomeUnknown:
    owner, end = f"the owner of {_shown(address)}", f"the call of {method}, so the outcome is unknown"
    if isinstance(error, CalleeExited):
        return OwnerExited(f"{owner} exited during {end}", error.reason)
    if isinstance(error, NodeDown):
        return OwnerUnreachable(f"the link to {owner} was lost during {end}")
    return OwnerTimeout(f"{owner} has not replied in time to {end}")
