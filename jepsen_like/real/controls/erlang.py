"""The control `erlang-global`: names in Erlang's `global`. Under partitions, a name must be seen with two owners.

A client registers a name for a new process. If that succeeds, it asks the process repeatedly whether `whereis_name` still
returns it, and then ends it. The claim lasts from the reply to the registration until the last question that the process
confirmed. So a recorded claim is never longer than the real one. Look-ups on other nodes are not judged, because they are
local, and `global` does not promise that they are current.
"""

import shutil
from collections.abc import Sequence
from pathlib import Path

from quorate.jepsen_like.checkers import check_claims
from quorate.jepsen_like.history import History
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict
from quorate.jepsen_like.workloads import PlannedOp, RunContext, planned

from .control import PEER_PORT, TRY_S, Connection, Control, NoAnswer, connected

NAMES = 2
HOLD_S = 0.5, 3.0  # for how long an owner lives
CONFIRM_S = 0.1  # between two questions to an owner
PATIENCE_S = 30.0  # of a client


class GlobalControl(Control):
    """The workload of this module. `global` has no fences, so the time of a registration in microseconds serves as one."""

    name = "erlang-global"
    doc = "a control for `run` only: names in Erlang's global, which have two owners under partitions"

    def __init__(self) -> None:
        self._held: set[str] = set()  # in the harness: the owners that were seen

    @classmethod
    def unavailable(cls) -> str | None:
        return (
            None if shutil.which("escript") else "Erlang is not installed (Debian: apt install erlang-base)"
        )

    def command(self, context: RunContext, node: str) -> Sequence[str]:
        def erlang_name(name: str) -> str:
            address = context.address(name, PEER_PORT)
            return f"{name}-{address.port}@{address.host}"

        script = str(Path(__file__).with_name("global_node.escript"))
        names = [erlang_name(name) for name in dict.fromkeys((node, *context.nodes))]
        return ["env", "HOME={data_dir}", "escript", script, "{listen_host}", "{port}", *names]

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        def draw(stream: Stream) -> tuple[str, str, float]:
            return "register", f"name/{stream.below(NAMES)}", round(stream.uniform(*HOLD_S), 3)

        return planned(stream, nodes, time_s, rate, draw)

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        label = f"{node}:{process}:{op.at_s}"
        invoked = context.invoke(process, "register", op.key, {"owner": label})
        answer = None
        try:
            async with connected(context, node, PATIENCE_S) as owner:
                answer = await owner.ask(f"register {op.key}")
                if answer == "yes":
                    context.complete(invoked, "ok")
                    await self._hold(context, node, owner, label, op)
                else:
                    context.complete(invoked, "fail", {"error": "taken"})
        except NoAnswer as error:  # after a heal, `global` kills one of two owners
            if answer is None:
                context.complete(invoked, "info", {"error": str(error)})
        return answer is not None

    async def _hold(
        self, context: RunContext, node: str, owner: Connection, label: str, op: PlannedOp
    ) -> None:
        since_s = context.now
        while (asked_s := context.now) < since_s + op.value and await owner.ask(f"owns {op.key}") == "yes":
            context.tell(self._confirmed, node, op.key, label, since_s, asked_s)
            await context.sleep(CONFIRM_S)

    def _confirmed(
        self, context: RunContext, node: str, key: str, label: str, since_s: float, at_s: float
    ) -> None:
        """Record a claim as lasting until `at_s`. Of several such ends, the checker takes the last."""
        claim = {"fence": round(since_s * 1e6), "owner": label}
        if label not in self._held:
            self._held.add(label)
            context.note(node, "held", key, claim, at_s=since_s)
        context.note(node, "released", key, claim, at_s=at_s)

    async def serve(self, context: RunContext, node: str) -> None:
        async with connected(context, node, TRY_S) as connection:
            for request in ("sync all", f"register probe/{node}"):
                if await connection.ask(request) != "yes":
                    raise NoAnswer(f"{request}: no")

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        return [check_claims(context.history), *self.common_verdicts(context)], []

    def check_so_far(self, history: History) -> list[Verdict]:
        return [check_claims(history)]
