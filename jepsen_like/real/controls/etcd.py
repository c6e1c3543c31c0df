"""The control `etcd`: the `store` workload on etcd's key-value store. It must be valid.

Each client talks to the member on its own machine, through the JSON gateway. Reads are linearizable, as by default.
"""

import base64
import json
import shutil
from collections.abc import Sequence
from typing import Any

from quorate.jepsen_like.linear import check_linearizable
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.verdict import Verdict
from quorate.jepsen_like.workloads import Outcome, PlannedOp, RunContext, StoreWorkload
from quorate.jepsen_like.workloads.register import NOTHING

from .control import PEER_PORT, TRY_S, NoAnswer, RaftControl, connected, outcome


class EtcdControl(StoreWorkload, RaftControl):
    """The plan, the last reads and the model are those of `StoreWorkload`."""

    name = "etcd"
    doc = "a control for `run` only: store on etcd, which must be valid"

    @classmethod
    def unavailable(cls) -> str | None:
        return None if shutil.which("etcd") else "etcd is not installed (Debian: apt install etcd-server)"

    def command(self, context: RunContext, node: str) -> Sequence[str]:
        members = ",".join(f"{name}=http://{context.address(name, PEER_PORT)}" for name in context.nodes)
        return [
            "etcd",
            "--name={node}",
            "--data-dir={data_dir}",
            "--listen-client-urls=http://{listen_host}:{port}",
            "--advertise-client-urls=http://{host}:{port}",
            "--listen-peer-urls=http://{listen_host}:{port2}",
            "--initial-advertise-peer-urls=http://{host}:{port2}",
            f"--initial-cluster={members}",
        ]

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        key = _encoded(op.key)

        async def read() -> Outcome:
            found = (await _post(context, node, "kv/range", {"key": key})).get("kvs")
            return "ok", int(base64.b64decode(found[0]["value"])) if found else NOTHING

        async def write() -> Outcome:
            await _post(context, node, "kv/put", {"key": key, "value": _encoded(op.value)})
            return "ok", op.value

        async def cas() -> Outcome:
            old, new = map(_encoded, op.value)
            compare = {"key": key, "target": "VALUE", "result": "EQUAL", "value": old}
            put = {"request_put": {"key": key, "value": new}}
            reply = await _post(context, node, "kv/txn", {"compare": [compare], "success": [put]})
            return ("ok" if reply.get("succeeded") else "fail"), op.value  # the gateway omits false

        action = {"read": read, "write": write, "cas": cas}[op.f]
        return await context.operation(
            process, op.f, op.key, op.value, lambda: outcome(action, reads=op.f == "read")
        )

    async def serve(self, context: RunContext, node: str) -> None:
        await _post(context, node, "kv/put", {"key": _encoded(f"probe/{node}")})

    async def ask_led_term(self, context: RunContext, node: str) -> int:
        status = await _post(context, node, "maintenance/status", {})
        return int(status["raftTerm"]) if status.get("leader") == status["header"]["member_id"] else 0

    async def _probe(self, context: RunContext, node: str) -> None:
        await RaftControl._probe(self, context, node)

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        linear = check_linearizable(context.history, "cas-register", initial=NOTHING)
        return [linear.verdict, *self.common_verdicts(context)], list(linear.windows)


def _encoded(value: object) -> str:
    return base64.b64encode(str(value).encode()).decode()


async def _post(context: RunContext, node: str, path: str, request: object) -> Any:
    """Return etcd's reply. Every error raises `NoAnswer`: a write that has timed out in etcd may still be committed."""
    body = json.dumps(request)
    async with connected(context, node, TRY_S) as connection:
        connection.send(f"POST /v3/{path} HTTP/1.0\r\nContent-Length: {len(body)}\r\n\r\n{body}")
        head, _, text = (await connection.reader.read()).partition(b"\r\n\r\n")
    try:
        reply = json.loads(text)
    except ValueError:
        raise NoAnswer("no complete reply") from None
    if head.split()[1] != b"200":
        raise NoAnswer(reply.get("message", "an error"))
    return reply
