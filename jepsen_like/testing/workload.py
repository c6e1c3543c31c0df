"""A base class for the workloads of applications, which needs only the operations and what must hold."""

from abc import abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from quorate.jepsen_like.history import History
from quorate.jepsen_like.linear import Model, check_linearizable
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict
from quorate.jepsen_like.workloads import PlannedOp, RunContext, Workload, no_surprises, planned

from .outcomes import outcome_of


class SimpleWorkload(Workload):
    """Random operations from `draw`, judged by a `model` and by `checkers`.

    For each f that `draw` returns, define `async def f(self, node, key, value)`. It runs in the node's process, and returns
    a JSON value. Its errors are recorded as those of `Clients.call` are. It must keep no state in the workload.
    With a `model`, the history must be linearizable. Each of `checkers` is a function from the history to a verdict.
    """

    model: ClassVar[Model | str | None] = None
    checkers: ClassVar[Sequence[Callable[[History], Verdict]]] = ()

    @abstractmethod
    def draw(self, random: Stream) -> tuple[str, str, Any]:
        """Return the f, the key and the value of one operation."""

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        return planned(stream, nodes, time_s, rate, self.draw)

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        here, method = context.node(node), getattr(self, op.f)
        return await context.operation(
            process, op.f, op.key, op.value, lambda: outcome_of(method(here, op.key, op.value))
        )

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        verdicts = [checker(history) for checker in self.checkers]
        verdicts.append(no_surprises(context, len(history)))
        if self.model is None:
            return verdicts, []
        linear = check_linearizable(history, self.model)
        return [linear.verdict, *verdicts], list(linear.windows)
