"""What the harness and its agents both know of a real cluster: its nodes and their addresses."""

import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from quorate.core import Address, RealClock
from quorate.jepsen_like.history import Completion, Op, OpType, Process
from quorate.jepsen_like.workloads import RunContext

APP = "jepsen"
CLIENT_APP = "client"
CLIENT_PORT = 1
"""The port of a machine on which the clients' node listens, if the user's program occupies the first port."""

PLACEHOLDERS = ("node", "name", "host", "port", "port2", "port3", "listen_host", "data_dir", "cluster")
_PLACEHOLDER = re.compile(r"(?<!\$)\{([a-z_0-9]+)\}")


@dataclass(frozen=True, slots=True)
class Layout:
    """A cluster, as JSON values. `addresses` has those of all ports of each machine.

    Times count from `origin_s` of `time.monotonic()`, which all processes of a computer share. The first `voters` of the
    nodes found the cluster. With `as_clients`, other programs are its nodes, and those of the agents only join it.
    """

    addresses: Mapping[str, Sequence[str]]
    origin_s: float
    seed: int
    voters: int
    as_clients: bool = False
    names: Mapping[str, str] = field(default_factory=dict)  # full names that do not begin with `APP`

    def address(self, node: str, port: int = 0) -> Address:
        return Address.parse(self.addresses[node][port])

    def server(self, node: str) -> str:
        """Return the full name of the node that keeps the log on a machine."""
        return self.names.get(node) or f"{APP}@{self.address(node)}"

    def full(self, node: str) -> str:
        """Return the full name of the node on which the clients of a machine run."""
        return f"{CLIENT_APP}@{self.address(node, CLIENT_PORT)}" if self.as_clients else self.server(node)

    @property
    def founders(self) -> list[str]:
        return [self.server(node) for node in list(self.addresses)[: self.voters]]


class RealContext(RunContext):
    """What the contexts of the harness and of the agents have in common."""

    real = True

    def __init__(self, layout: Layout) -> None:
        super().__init__(list(layout.addresses), layout.seed)
        self.layout = layout
        self.clock = RealClock()
        if layout.as_clients:
            self.keepers = ()
        self._short = {full: node for node in self.nodes for full in (layout.server(node), layout.full(node))}

    @property
    def now(self) -> float:
        return time.monotonic() - self.layout.origin_s

    def full(self, name: str) -> str:
        return self.layout.full(name)

    def short(self, full_name: str) -> str:
        return self._short.get(full_name, full_name)

    def address(self, name: str, port: int = 0) -> Address:
        return self.layout.address(name, port)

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
        return self._entry(at_s, process, type_, f, key, value)

    def invoke(
        self,
        process: Process,
        f: str,
        key: str | None = None,
        value: Any = None,
        *,
        at_s: float | None = None,
    ) -> Op:
        return self._entry(at_s, process, "invoke", f, key, value)

    def complete(self, invoked: Op, type_: Completion, value: Any = None) -> Op:
        value = invoked.value if value is None else value
        return self._entry(None, invoked.process, type_, invoked.f, invoked.key, value)

    def record(self, op: Op) -> None:
        """Keep an entry. It gets its index when the entries of all processes are merged."""
        raise NotImplementedError

    def _entry(
        self, at_s: float | None, process: Process, type_: OpType, f: str, key: str | None, value: Any
    ) -> Op:
        op = Op(0, round((self.now if at_s is None else at_s) * 1e9), process, type_, f, key, value)
        self.record(op)
        return op


def wall_offset_s() -> float:
    """Return this process's wall clock minus the monotonic clock."""
    return time.time() - time.monotonic()


def unknown_placeholders(text: str) -> list[str]:
    """Return the words in braces that are not among `PLACEHOLDERS`."""
    return [word for word in _PLACEHOLDER.findall(text) if word not in PLACEHOLDERS]


def filled(text: str, layout: Layout, node: str, listen_host: str, data_dir: str) -> str:
    """Return a part of a command with its placeholders replaced. Other braces stay."""
    values = {
        "node": node,
        "name": layout.server(node),
        "host": layout.address(node).host,
        "port": layout.address(node).port,
        "port2": layout.address(node, 2).port,
        "port3": layout.address(node, 3).port,
        "listen_host": listen_host,
        "data_dir": data_dir,
        "cluster": ",".join(layout.founders),
    }
    return _PLACEHOLDER.sub(lambda found: str(values.get(found[1], found[0])), text)
