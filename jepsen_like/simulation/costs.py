"""The cost of computing on a simulated node, in seconds per unit of work that the library does.

While a simulation runs, the methods of `COSTS` are wrapped. Each call runs unchanged, and its cost is charged to the
simulated process that made it (`SimLoop.spend`). The library itself does not know of this. The costs are constants, so
that the seed decides everything. `python -m benchmarks.costs` measures them on a real machine, and prints how much of
the total they explain.

A new part of the library whose work grows with the data needs a line here. Without one, its calls cost no more than any
callback (`CALLBACK_S`).
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import wraps
from typing import Any

from quorate.consensus.state.keyspace import KeySpace
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.watches import Watches
from quorate.core.processes.kernel import Kernel
from quorate.core.servers.server_cell import ServerCell
from quorate.core.values.frames import FrameParser

Units = Callable[[Any, tuple[Any, ...], Any], int]
"""Returns the units of work in a call, from the object, the arguments and the result."""


def _one(owner: Any, args: tuple[Any, ...], result: Any) -> int:
    return 1


@dataclass(frozen=True, slots=True)
class Cost:
    """`method` of `owner` takes `seconds` for each unit of its work."""

    what: str
    owner: type
    method: str
    seconds: float
    units: Units = _one


COSTS = (
    Cost("a log entry applied", StoreMachine, "apply", 40e-6),
    Cost("a key changed or restored", KeySpace, "put", 2e-6),
    Cost("a key removed", KeySpace, "remove", 2.5e-6),
    Cost("a process started", Kernel, "adopt", 10e-6),
    Cost("a process ended", Kernel, "remove_dead", 10e-6),
    Cost("a signal of a process (an exit, a DOWN)", Kernel, "signal", 5e-6),
    Cost("a message handled by a server", ServerCell, "run", 5e-6, lambda cell, args, handled: handled),
    Cost("a frame received", FrameParser, "feed", 5e-6, lambda parser, args, frames: len(frames)),
)
EVENT_S = 2e-6
"""The cost of an event that is delivered to a watch."""


@contextmanager
def charged(spend: Callable[[float], None]) -> Iterator[None]:
    """Until the end of the block, call `spend` with the cost of each piece of work, in seconds."""
    undo: list[tuple[type, str, Any]] = []
    try:
        for cost in COSTS:
            real = getattr(cost.owner, cost.method)
            undo.append((cost.owner, cost.method, real))
            setattr(cost.owner, cost.method, _charging(real, cost, spend))
        undo.append((Watches, "add", Watches.add))
        setattr(Watches, "add", _charging_watches(Watches.add, spend))  # noqa: B010 -- mypy refuses the other
        yield
    finally:
        for owner, name, real in reversed(undo):
            setattr(owner, name, real)


def _charging(real: Callable[..., Any], cost: Cost, spend: Callable[[float], None]) -> Callable[..., Any]:
    seconds, units = cost.seconds, cost.units
    if units is _one:

        @wraps(real)
        def charge_one(*args: Any) -> Any:
            spend(seconds)
            return real(*args)

        return charge_one

    @wraps(real)
    def charge(owner: Any, *args: Any) -> Any:
        result = real(owner, *args)
        spend(seconds * units(owner, args, result))
        return result

    return charge


def _charging_watches(add: Callable[..., Any], spend: Callable[[float], None]) -> Callable[..., Any]:
    @wraps(add)
    def charging(watches: Watches, prefix: bytes, callback: Callable[[Any], None], *args: Any) -> Any:
        def told(events: Any) -> None:
            spend(EVENT_S * len(events))
            callback(events)

        return add(watches, prefix, told, *args)

    return charging
