"""Clients without a node, against a program that is not Quorate."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from quorate.jepsen_like.real.runner import RealRun
from quorate.jepsen_like.real.spec import RealSpec
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads import Outcome, PlannedOp, RunContext, Workload


class Echo(Workload):
    name = doc = "echo"
    needs_node = False
    leaves = "planned keys"

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        return (PlannedOp(0.0, 0, "echo", "key"),)

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        async def echo() -> Outcome:
            address = context.address(node)
            reader, writer = await asyncio.open_connection(address.host, address.port)
            writer.write(f"{op.key}\n".encode())
            line = await reader.readline()
            writer.close()
            return "ok", line.decode().strip()

        return await context.operation(process, op.f, op.key, None, echo)

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        return [judge("echoes", [], len(context.history.pairs()), "")], []


@pytest.mark.long
def test_clients_without_a_node_reach_the_address_in_the_file_with_prefixed_keys(tmp_path: Path) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.readline())
        writer.close()

    async def main() -> None:
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            file = tmp_path / "cluster.toml"
            file.write_text(f"nodes.web.address = '127.0.0.1:{server.sockets[0].getsockname()[1]}'")
            record = await RealRun(
                RealSpec(f"{__name__}:Echo", faults="none", time_s=0.1, attach=str(file))
            ).run()
        assert record.outcome == "valid"
        (answer,) = [op.value for op in record.history if (op.f, op.type) == ("echo", "ok")]
        assert answer.startswith("jepsen-")
        assert answer.endswith("/key")

    asyncio.run(main())
