"""The direct way: a call to an idle object begins in the turn in which it reaches the object's node, as a local call to a pid does.

It overtakes nothing. Each earlier message of its route has reached the host, `FindLocal` finds no object for which one of them waits, and
a process with a waiting message takes no inline call. A move that begins meanwhile waits for it, as for any message in progress.

On the caller's own node, the call needs no sequence number, because it begins immediately or takes the usual way. It takes the usual way
if a message that was given up could still follow it (`Route.strays`). Results and errors pass through the codec at the moment of the
reply, as for a call from another node. Arguments are passed as they are.

To another node, a steady route (`Route.steady`) sends a `DirectCall`. That is an ordinary message of the route with two more fields,
in its place among the others. If it cannot begin immediately, the host handles it as if it lacked them.
So moves, lost links and lost leases need nothing of their own here.
"""

from collections.abc import Callable

from quorate.core import (
    CalleeExited,
    Codec,
    DecodeError,
    EncodeError,
    Pid,
    ProcessControl,
    Request,
    ResultLost,
    TooLarge,
    encode_value,
)
from quorate.core.distribution.call_results import VALUE
from quorate.core.processes.calls import Ticket
from quorate.core.processes.kernel import Kernel
from quorate.registry.records.keys import decode_name

from .messages import DirectCall, encode_failure, router_pid
from .transport import SingletonTransport

BY_ROUTE = "route"  # the kind of ticket for a call that a route has sent, directly or not
MOVED = "handed_over"  # the exit reason of a process whose object runs elsewhere now

FindLocal = Callable[[bytes, int, bytes], ProcessControl | None]
"""By the name of a shard, the fence of its ownership and a key: the object, if it runs here and no message waits for it to."""


class Encoding:
    """Stands in for the future of an inline call, and encodes its reply."""

    __slots__ = ("_codec", "_give", "_name", "_reply")

    def __init__(self, codec: Codec) -> None:
        self._codec = codec
        self._name = b""
        self._give: Callable[[int, bytes], object] | None = None
        self._reply: tuple[int, bytes] | None = None

    def pass_on(self, name: bytes, give: Callable[[int, bytes], object]) -> None:
        """Pass the reply of the object `name` to `give(kind, body)`, as soon as there is one."""
        if self._reply is None:
            self._name, self._give = name, give
        else:
            give(*self._reply)

    def done(self) -> bool:
        return self._reply is not None

    def set_result(self, value: object) -> None:
        self._set(encode_value(self._codec, value))

    def set_exception(self, error: Exception) -> None:
        self._set(_encode_failure(self._codec, error, self._name))

    def _set(self, reply: tuple[int, bytes]) -> None:
        self._reply, give, self._give = reply, self._give, None
        if give is not None:
            give(*reply)


def _encode_failure(codec: Codec, error: Exception, name: bytes) -> tuple[int, bytes]:
    if isinstance(error, CalleeExited) and error.reason == MOVED and name:
        text = f"{decode_name(name)!r} has moved before it replied to the call, so the outcome is unknown"
        error = CalleeExited(text, MOVED)
    return encode_failure(codec, error)


class Entrance:
    """Where the `DirectCall`s of other nodes arrive."""

    def __init__(self, kernel: Kernel, transport: SingletonTransport, find_local: FindLocal) -> None:
        self.codec = kernel.codec
        self.transport = transport
        self._scheduler = kernel.scheduler
        self._find_local = find_local

    def arrived(self, call: DirectCall) -> None:
        """Begin a call now, or pass it on to the usual way."""
        name, _, node, creation, serial, fence, sequence, _, _, arguments, chain, _, key, method = call
        is_open = not self.transport.acting and self._scheduler.inline_budget > 0
        control = self._find_local(name, fence, key) if is_open else None
        if control is not None and not (cell := control.cell).scheduled and cell.pid not in chain:
            try:
                args, kwargs = self.codec.decode(arguments)
                if key:
                    _, _, args, kwargs = args
            except DecodeError, TypeError, ValueError:
                args = kwargs = None  # the usual way tells the caller
            if type(args) is list and type(kwargs) is dict:
                caller = DirectCaller(self, router_pid(node, creation, serial), name, key, sequence)
                if cell.serve(Request(method, tuple(args), kwargs, caller, tuple(chain))):
                    return
        self.transport.arrived(call.as_usual())


class DirectCaller:
    """The caller of a `DirectCall` that has begun on arrival. Its router ignores all replies but the first."""

    __slots__ = ("_entrance", "_key", "_name", "_router", "_sequence")

    def __init__(self, entrance: Entrance, router: Pid, name: bytes, key: bytes, sequence: int) -> None:
        self._entrance = entrance
        self._router = router
        self._name = name
        self._key = key
        self._sequence = sequence

    def reply(self, value: object) -> None:
        entrance = self._entrance
        try:  # the limit of the link may be lower than that of the codec
            body = entrance.codec.encode(value, "result")
            entrance.transport.post(self._router, [self._name, self._sequence, VALUE, body])
        except (EncodeError, TooLarge) as error:
            self._lost(error)

    def fail(self, error: Exception) -> None:
        try:
            self._send_failure(error)
        except TooLarge as too_large:
            self._lost(too_large)

    def ticket(self, here: Pid) -> Ticket:
        return Ticket(self._router.node, self._router.creation, BY_ROUTE, self._name, self._sequence)

    def _lost(self, why: Exception) -> None:
        self._send_failure(ResultLost(f"the call was carried out, but its result cannot be sent: {why}"))

    def _send_failure(self, error: Exception) -> None:
        failure = _encode_failure(self._entrance.codec, error, self._key or self._name)
        self._entrance.transport.post(self._router, [self._name, self._sequence, *failure])
