"""The direct way: a call to an idle object begins in the turn in which it reaches the object's node, as a local call to a pid does.

It overtakes nothing. Each earlier message of its route has reached the host, `FindLocal` finds no object for which one of them waits, and
a process with a waiting message takes no inline call. A move that begins meanwhile waits for it, as for any message in progress.

On the caller's own node, the call needs no sequence number, because it begins immediately or takes the usual way. Results and errors
pass through the codec at the moment of the reply, as for a call from another node. Arguments are passed as they are.

To another node, a steady route (`Route.steady`) sends a `DirectCall`. That is an ordinary message of the route with two more fields,
in its place among the others. If it cannot begin immediately, the host handles it as if it lacked them, and so does a node of an earlier
release. So moves, lost links and lost leases need nothing of their own here.
"""

from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import cast

from quorate.core import (
    CalleeExited,
    Codec,
    DecodeError,
    Pid,
    ProcessControl,
    ResultLost,
    TooLarge,
    encode_value,
)
from quorate.core.processes.calls import PendingCall
from quorate.core.processes.cell import NOT_INLINE
from quorate.core.processes.kernel import Kernel
from quorate.core.scheduling.call_context import CALL_CONTEXT, CallContext
from quorate.registry.records.keys import decode_name

from .messages import ANSWER, DirectAnswer, DirectCall, encode_failure
from .transport import SingletonTransport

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

    @staticmethod
    def pass_on(inline: PendingCall, name: bytes, give: Callable[[int, bytes], object]) -> None:
        """Pass the reply of the object `name` to `give(kind, body)`, as soon as there is one."""
        self = cast("Encoding", inline.future)
        if self._reply is None:
            self._name, self._give = name, give
        else:
            give(*self._reply)

    def done(self) -> bool:
        return self._reply is not None

    def set_result(self, value: object) -> None:
        self._set(encode_value(self._codec, value))

    def set_exception(self, error: Exception) -> None:
        if isinstance(error, CalleeExited) and error.reason == MOVED and self._name:
            text = f"{decode_name(self._name)!r} has moved before it replied to the call, so the outcome is unknown"
            error = CalleeExited(text, MOVED)
        self._set(encode_failure(self._codec, error))

    def _set(self, reply: tuple[int, bytes]) -> None:
        self._reply, give, self._give = reply, self._give, None
        if give is not None:
            give(*reply)


def serve(kernel: Kernel, transport: SingletonTransport, find_local: FindLocal, call: DirectCall) -> None:
    """Begin a call from another node now, or pass it on to the usual way."""
    name, _, router_node, creation, serial, fence, sequence, _, _, arguments, chain, _, key, method = call
    scheduler, codec, answer = kernel.scheduler, kernel.codec, NOT_INLINE
    control = None if transport.acting or scheduler.inline_budget <= 0 else find_local(name, fence, key)
    if control is not None and not (
        (cell := control.cell).scheduled or cell.pid in chain or method in cell.server._quorate_reentrant
    ):
        try:
            args, kwargs = codec.decode_call(arguments)
            if key:
                _, _, args, kwargs = args
        except (DecodeError, ValueError):
            pass  # the usual way tells the caller
        else:
            context, tick = Context(), scheduler.monitor.tick
            if chain:
                context.run(CALL_CONTEXT.set, CallContext(tuple(chain)))
            answer = context.run(control.call_inline, method, tuple(args), kwargs, partial(Encoding, codec))
            # If calls take long, further ones go to the run queue, whose turns are limited in time.
            scheduler.inline_budget = scheduler.inline_budget - 1 if scheduler.monitor.tick == tick else 0
    if answer is NOT_INLINE:
        transport.arrived(call.as_usual())
        return
    give = partial(_reply, transport, codec, Pid(router_node, creation, serial), name, sequence)
    if type(answer) is PendingCall:
        Encoding.pass_on(answer, key or name, give)
    else:
        give(*encode_value(codec, answer))


def _reply(
    transport: SingletonTransport, codec: Codec, router: Pid, name: bytes, sequence: int, *reply: object
) -> None:
    try:
        transport.post(router, DirectAnswer((name, ANSWER, sequence, *reply, True)))
    except TooLarge as error:  # for the link, whose limit may be lower than the codec's
        lost = ResultLost(f"the call was carried out, but its result cannot be sent: {error}")
        transport.post(router, DirectAnswer((name, ANSWER, sequence, *encode_failure(codec, lost), True)))
