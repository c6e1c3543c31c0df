"""A base class for the workloads of applications, which needs only the operations and what must hold."""

from abc import abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from quorate.core import ConfigError
from quorate.jepsen_like.goals import declared
from quorate.jepsen_like.history import History
from quorate.jepsen_like.linear import LinearResult, Model, check_linearizable
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.runs.checking import Checked, guarded
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict
from quorate.jepsen_like.workloads import PlannedOp, RunContext, Workload, no_surprises, planned
from quorate.jepsen_like.workloads.context import SimContext
from quorate.node import Node

from .mistakes import require_list, verdicts_in
from .outcomes import outcome_of
from .table import check_tables
from .web import check_url, outcome_of_requests, url_of

STEPS_SO_FAR = 100_000  # of a check during a real run, whose nodes need the processors


class SimpleWorkload(Workload):
    """Random operations from `draw`, judged by a `model` and by `checkers`.

    For each f that `draw` returns, define `async def f(self, node, key, value)`. It runs in the node's process, and returns
    a JSON value. Its errors are recorded as those of `Clients.call` are. It must keep no state in the workload.
    With a `model`, the history must be linearizable. Each of `checkers` is a function from the history to a verdict.
    Raises `ConfigError` if it has no model, no checker and no goal, or if one of its parts has the wrong form.
    """

    model: ClassVar[Model | str | None] = None
    checkers: ClassVar[Sequence[Callable[[History], Verdict | LinearResult]]] = ()
    node_url: ClassVar[str] = ""
    """For real runs of a program that serves HTTP, such as "http://{host}:{port2}". Operations get that URL in place of a node.

    A timeout, a broken connection, and an error with the status 502, 503 or 504 are then unknown outcomes.
    """

    def __init__(self) -> None:
        kind = type(self)
        require_list("exports", self.exports)
        require_list("checkers", self.checkers)
        if self.node_url:
            check_url(self.node_url)
        if hasattr(self, "checker") and not self.checkers:
            raise ConfigError(f"{kind.__name__} has `checker`, which is never used: write checkers=[...]")
        judged = self.model is not None or self.checkers or kind.check is not SimpleWorkload.check
        if not judged and not declared(kind, *self.exports):
            raise ConfigError(f"{kind.__name__} checks nothing: give it a `model`, `checkers` or goals")
        for checker in self.checkers:
            _checked(checker, History())  # only to raise early; it need not accept an empty history

    @abstractmethod
    def draw(self, random: Stream) -> tuple[str, str, Any]:
        """Return the f, the key and the value of one operation."""

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        return planned(stream, nodes, time_s, rate, self._draw)

    def _draw(self, random: Stream) -> tuple[str, str, Any]:
        name = type(self).__name__
        drawn: Any = self.draw(random)
        match drawn:
            case (str(f), key, value):
                if not callable(getattr(self, f, None)):
                    raise ConfigError(
                        f"{name}.draw returned the operation {f!r}, but {name} has no such method"
                    )
                return f, key, value
            case _:
                raise ConfigError(
                    f"{name}.draw must return (operation's name, key, value), not {drawn!r:.80}"
                )

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        method = getattr(self, op.f)
        target = self._target_of_operations(context, node)
        classify = outcome_of_requests if self.node_url else outcome_of
        return await context.operation(
            process, op.f, op.key, op.value, lambda: classify(method(target, op.key, op.value))
        )

    def _target_of_operations(self, context: RunContext, node: str) -> Node | str:
        name = type(self).__name__
        if self.node_url and not context.real:
            raise ConfigError(
                f"{name} has a node_url, but the simulation runs no web server: use `quorate jepsen run --node-command`"
            )
        if self.node_url:
            return url_of(self.node_url, context, node)
        if context.real and not self.needs_node:
            raise ConfigError(f"{name} opens no node, so give it node_url = 'http://{{host}}:{{port2}}'")
        return context.node(node)

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        verdicts: list[Verdict] = []
        windows: list[Window] = []
        if self.model is not None:
            linear = check_linearizable(history, self.model)
            verdicts, windows = [linear.verdict], list(linear.windows)
        for checker in self.checkers:
            found, shown = _checked(checker, history)
            verdicts += found
            windows += shown
        if isinstance(context, SimContext):
            verdicts += check_tables(context.sim.program)
        return [*verdicts, no_surprises(context, len(history))], windows

    def check_so_far(self, history: History) -> list[Verdict]:
        """Only the model judges meanwhile, because a checker may need the whole history."""
        if self.model is None or type(self).check is not SimpleWorkload.check:
            return []
        return [check_linearizable(history, self.model, max_steps=STEPS_SO_FAR).verdict]


def _checked(checker: Callable[[History], object], history: History) -> Checked:
    source = f"the result of the checker {getattr(checker, '__name__', checker)}"
    return guarded(lambda: verdicts_in(checker(history), source))
