"""The context of a run: all that a workload may use, in the simulation and on real processes.

On real processes, a workload exists several times: one object in the harness, and one in each start of each node. They
share nothing but the history. `on` calls the object of a node, and `tell` and `ask` call that of the harness, with JSON
values as arguments and results. In the simulation, one object plays all these parts.
"""

import traceback
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, ClassVar, TypeVar

from quorate.consensus import (
    DiskFailed,
    NoQuorum,
    OutcomeUnknown,
    Overloaded,
    SessionLost,
    StoreError,
    StoreStopped,
)
from quorate.core import Address, Clock, ConfigError, QuorateError, sleep
from quorate.jepsen_like.history import Completion, History, Op, Process
from quorate.jepsen_like.simulation import Simulation, Stream
from quorate.node import Node

T = TypeVar("T")

Outcome = tuple[Completion, Any]


class RunContext:
    """The state of one run. `nodes` are short names, and `keepers` those of them that keep the log.

    This class itself only has a history, which is enough for `Workload.check`. Its subclasses have a cluster.
    """

    real: ClassVar[bool] = False
    """Whether the nodes are real processes."""

    clock: Clock
    """For timers that follow `now`."""

    def __init__(self, nodes: Sequence[str], seed: int = 0, history: History | None = None) -> None:
        self.nodes = self.keepers = tuple(nodes)
        self.seed = seed
        self.stream = Stream(seed, "workload")
        self.started_s = 0.0
        self.homes: dict[Process, str] = {}  # the node of each client
        self.over = False  # clients begin no more operations
        self.acted = False  # a client has carried out an operation
        self._history = History() if history is None else history

    # -- the cluster ---------------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """The time of the history, in seconds. It is the same on all nodes, and no fault affects it."""
        raise self._lacks("now")

    @property
    def sim(self) -> Simulation:
        """The simulation. A workload that uses it cannot run on real processes."""
        raise self._lacks("sim")

    async def sleep(self, seconds: float) -> None:
        await sleep(self.clock, seconds)

    def node(self, name: str) -> Node:
        """Return the open `Node`. On real processes, only code that runs on that node can have it."""
        raise self._lacks("node")

    def full(self, name: str) -> str:
        """Return the full name of a node, such as "sim@n1:9000"."""
        raise self._lacks("full")

    def short(self, full_name: str) -> str:
        """Return the short name of a node, such as "n1"."""
        raise self._lacks("short")

    def address(self, name: str, port: int = 0) -> Address:
        """Return where one of the ports of a real node's machine is reached."""
        raise self._lacks("address")

    def ready(self, name: str) -> bool:
        """Whether a node runs and is open. A paused node stays ready. For the harness."""
        raise self._lacks("ready")

    def leader(self) -> str | None:
        """Return the node that leads the store, if any. For the harness."""
        raise self._lacks("leader")

    def on(self, name: str, method: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> Awaitable[T]:
        """Start `method(context, name, *args)`, a method of the workload, in the process of a node.

        Raises `NodeIsDown`. The result raises `NodeDied` if the process exits first.
        """
        raise self._lacks("on")

    def tell(self, method: Callable[..., object], *args: Any) -> None:
        """Have the harness call `method(context, *args)`, a method of the workload, even if this process dies next."""
        method(self, *args)

    async def ask(self, method: Callable[..., T], *args: Any) -> T:
        """As `tell`, but return the result. The call comes after all that any node has told the harness so far."""
        return method(self, *args)

    def _lacks(self, what: str) -> ConfigError:
        return ConfigError(
            f"this part of the workload cannot use context.{what}: see `quorate docs harness#your-own-workload`"
        )

    # -- the history ---------------------------------------------------------------------------------------

    @property
    def history(self) -> History:
        """Everything that was recorded so far. For the harness."""
        return self._history

    @property
    def surprises(self) -> list[str]:
        """The undocumented errors."""
        return [op.value for op in self.history.notes("surprise")]

    def new_process(self) -> int:
        """Return an unused number for a client. For the harness."""
        return self._history.new_process()

    def note(
        self,
        process: Process,
        f: str,
        key: str | None = None,
        value: Any = None,
        *,
        type_: Completion = "ok",
        at_s: float | None = None,
    ) -> Op:
        """Record an observation, made now or at `at_s`."""
        return self._history.note(self.now if at_s is None else at_s, process, f, key, value, type_=type_)

    def invoke(
        self,
        process: Process,
        f: str,
        key: str | None = None,
        value: Any = None,
        *,
        at_s: float | None = None,
    ) -> Op:
        """Record that an operation begins. On real processes, an earlier `at_s` also makes it earlier in the order."""
        return self._history.invoke(self.now if at_s is None else at_s, process, f, key, value)

    def complete(self, invoked: Op, type_: Completion, value: Any = None) -> Op:
        """Record that an operation ends."""
        return self._history.complete(self.now, invoked, type_, value)

    def surprise(self, where: str, error: BaseException) -> None:
        """Record an undocumented error. It makes the run invalid."""
        what = " ".join(f"{type(error).__name__}: {error}".split()).removesuffix(":")
        frames = reversed(traceback.extract_tb(error.__traceback__)[-3:])
        places = " < ".join(f"{one.name} ({one.filename.rpartition('/')[2]}:{one.lineno})" for one in frames)
        text = f"{what} ({where} at {self.now:.3f} s)"
        self.note("errors", "surprise", None, f"{text} in {places}" if places else text)

    async def operation(
        self,
        process: int,
        f: str,
        key: str,
        value: Any,
        action: Callable[[], Awaitable[Outcome]],
    ) -> bool:
        """Invoke, act and complete. Returns False if the outcome is unknown: `process` must then not be used again."""
        invoked = self.invoke(process, f, key, value)
        try:
            type_, result = await action()
        except (NoQuorum, SessionLost, StoreStopped, Overloaded) as error:
            type_, result = "fail", {"error": type(error).__name__}
        except (OutcomeUnknown, DiskFailed) as error:
            if not isinstance(error, StoreError):  # a workload that makes calls handles their errors itself
                self.surprise(f"{f} {key}", error)
            type_, result = "info", {"error": type(error).__name__}
        except (QuorateError, AssertionError, LookupError, ValueError, TypeError, AttributeError) as error:
            self.surprise(f"{f} {key}", error)
            type_, result = "info", {"error": type(error).__name__}
        self.complete(invoked, type_, result)
        return type_ != "info"


class SimContext(RunContext):
    """The context of a simulated run. Its entries are also events of the trace."""

    def __init__(self, sim: Simulation, seed: int, history: History | None = None) -> None:
        super().__init__(sim.names, seed, history)
        self._sim = sim
        self.keepers = sim.keepers
        self.clock = sim.clock
        self.stream = sim.tape.stream("workload")
        self.started_s = sim.now

    @property
    def now(self) -> float:
        return self._sim.now

    @property
    def sim(self) -> Simulation:
        return self._sim

    def node(self, name: str) -> Node:
        return self._sim.node(name)

    def full(self, name: str) -> str:
        return self._sim.full(name)

    def short(self, full_name: str) -> str:
        return self._sim.short(full_name)

    def ready(self, name: str) -> bool:
        return self._sim.ready(name)

    def leader(self) -> str | None:
        return self._sim.leader()

    def on(self, name: str, method: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> Awaitable[T]:
        return self._sim.start(name, method(self, name, *args))

    def note(self, *args: Any, **options: Any) -> Op:
        return self._traced(super().note(*args, **options), "")

    def invoke(self, *args: Any, **options: Any) -> Op:
        return self._traced(super().invoke(*args, **options), "invokes ")

    def complete(self, invoked: Op, type_: Completion, value: Any = None) -> Op:
        return self._traced(super().complete(invoked, type_, value), f"{type_} ")

    def _traced(self, op: Op, verb: str) -> Op:
        self._sim.trace.event(self.now, f"{op.process} {verb}{op.f} {op.key} {op.value}")
        return op
