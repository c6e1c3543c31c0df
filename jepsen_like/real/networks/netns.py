"""A network of Linux network namespaces, one for each machine. The nodes' own TCP stacks meet the faults.

A veth pair connects each machine to `switch.py`, which passes, drops or delays each frame. Neighbours are static, so a
cut is silent: no failure of ARP reports it. The machines reach only each other, and this process reaches none of them.

The namespaces have no names. Each is kept alive by a holder process, which exits when its standard input closes, so
nothing remains if this process is killed. Without root, they belong to one user namespace, in which the nodes are root.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import cached_property
from pathlib import Path

from quorate.core import Address
from quorate.jepsen_like.real.errors import HarnessError

from .backend import PORTS, Ability, Backend, Counts, Link, Shape

_FIRST_PORT = 7000  # below the ephemeral ports, so outgoing connections never take one
_MAX_MACHINES = 254
_PATIENCE_S = 30.0
_PYTHON = sys.executable, "-I", "-S"
_PACKAGES = {"unshare": "util-linux", "nsenter": "util-linux", "ip": "iproute2", "ss": "iproute2"}

# Runs in a new namespace. It fails if the network cannot be built, and prints "reset" if `ss -K` works.
_PROBE = """
import select, socket, subprocess, sys
ip, ss = sys.argv[1:]
if subprocess.run([ip, "-batch", "-"], input=b"link add type veth\\nlink set lo up\\n").returncode:
    sys.exit("cannot create a veth pair")
socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
server = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(server.getsockname())
subprocess.run([ss, "-K", "-t", "-n"], capture_output=True)
if select.select([client], [], [], 0)[0]:
    print("reset")
"""


@dataclass(frozen=True, slots=True)
class _Support:
    """What this machine allows."""

    rootless: bool = False
    reset: bool = False
    problem: str | None = None


class NamespaceNetwork(Backend):
    """Gives each node a network namespace, and connects them by a switch in user space."""

    name = "netns"

    def __init__(self, nodes: Sequence[str]) -> None:
        super().__init__(nodes)
        self._index = {node: index for index, node in enumerate(nodes)}
        self._processes: list[Process] = []
        self._holders: dict[str, Process] = {}
        self._switch: Process | None = None
        self._asking = asyncio.Lock()
        self._requests = 0

    @classmethod
    def unavailable(cls) -> str | None:
        return _probe().problem

    @cached_property
    def _support(self) -> _Support:
        return _probe()

    def abilities(self) -> frozenset[Ability]:
        always: frozenset[Ability] = frozenset({"cut", "delay", "loss", "bandwidth"})
        return always.union(["reset"]) if self._support.reset else always

    async def open(self) -> None:
        support = await asyncio.to_thread(lambda: self._support)
        if support.problem is not None:
            raise HarnessError(f"The netns network is not available. {support.problem}")
        if len(self.nodes) > _MAX_MACHINES:
            raise HarnessError(
                f"The netns network has room for {_MAX_MACHINES} nodes, not {len(self.nodes)}."
            )
        hub = await self._hold(_unshare(support.rootless))
        for node in self.nodes:
            self._holders[node] = await self._hold([*self._enter(hub), *_unshare(rootless=False)])
        await self._ip(hub, [line for node in self.nodes for line in self._cable(node)])
        for node, holder in self._holders.items():
            await self._ip(holder, self._interface(node))
        program = str(Path(__file__).with_name("switch.py"))
        self._switch = await self._start([*self._enter(hub), *_PYTHON, program, str(len(self.nodes))])
        await self.shape({})

    async def close(self) -> None:
        processes, self._processes, self._switch = self._processes, [], None
        for process in processes:
            with suppress(ProcessLookupError):
                process.kill()
        for process in processes:
            await process.wait()

    def address(self, node: str, port: int = 0) -> Address:
        return Address(self.listen_host(node), _FIRST_PORT + range(PORTS)[port])

    def listen_host(self, node: str) -> str:
        return f"10.99.0.{self._index[node] + 1}"

    def command(self, node: str, argv: Sequence[str]) -> list[str]:
        return [*self._enter(self._holders[node]), *argv]

    async def shape(self, shapes: Mapping[Link, Shape]) -> None:
        if any(shape.read_bytes_per_s is not None for shape in shapes.values()):
            raise HarnessError("The netns network cannot make a node read slowly. Use the proxy network.")
        faulty = {link: shape for link, shape in shapes.items() if shape != Shape()}
        await self._ask([(self._index[a], self._index[b], asdict(shape)) for (a, b), shape in faulty.items()])

    async def reset(self, a: str, b: str) -> int:
        if not self._support.reset:
            raise HarnessError("This kernel cannot reset connections. It needs CONFIG_INET_DIAG_DESTROY.")
        if a == b:
            return 0
        # Both ends, because a cut or a loss may stop the RST that the first end sends.
        at_a, at_b = await self._destroy_sockets(a, b), await self._destroy_sockets(b, a)
        return len(at_a | {(remote, local) for local, remote in at_b})

    async def counts(self) -> Mapping[Link, Counts]:
        return await self._ask(None)

    def _cable(self, node: str) -> list[str]:
        port, holder = f"port{self._index[node]}", self._holders[node]
        return [
            f"link add {port} type veth peer name eth0 address {self._mac(node)} netns {holder.pid}",
            f"link set {port} up",
        ]

    def _interface(self, node: str) -> list[str]:
        return [
            "link set lo up",
            f"address add {self.listen_host(node)}/24 dev eth0",
            "link set eth0 gso_max_segs 8 up",  # the switch sees up to this many segments as one frame
            *(
                f"neighbour add {self.listen_host(other)} lladdr {self._mac(other)} dev eth0 nud permanent"
                for other in self.nodes
                if other != node
            ),
        ]

    def _mac(self, node: str) -> str:
        return f"02:00:00:00:00:{self._index[node]:02x}"

    async def _destroy_sockets(self, node: str, peer: str) -> set[tuple[str, str]]:
        """Destroy the node's TCP sockets to a peer, and return their local and remote ports."""
        argv = [_tool("ss"), "-K", "-H", "-t", "-n", "dst", self.listen_host(peer)]
        rows = [line.split() for line in (await self._run(self.command(node, argv))).splitlines()]
        return {(row[3].rpartition(":")[2], row[4].rpartition(":")[2]) for row in rows}

    async def _ask(self, shapes: object) -> dict[Link, Counts]:
        switch = self._switch
        if switch is None:
            raise HarnessError("The netns network is not open.")
        assert switch.stdout and switch.stderr
        try:
            async with self._asking, asyncio.timeout(_PATIENCE_S):
                self._requests += 1
                _send(switch, json.dumps([self._requests, shapes]) + "\n")
                while line := await switch.stdout.readline():
                    request_id, rows = json.loads(line)
                    if request_id == self._requests:  # an earlier one was cancelled
                        return {(self.nodes[a], self.nodes[b]): Counts(**counts) for a, b, counts in rows}
                complaint = _last_line(await switch.stderr.read())
        except TimeoutError:
            raise HarnessError(f"The network's switch did not answer within {_PATIENCE_S:g} s.") from None
        raise HarnessError(f"The network's switch has exited: {complaint}")

    def _enter(self, holder: Process) -> list[str]:
        if holder.returncode is not None:  # its id may now be that of another process
            raise HarnessError(f"A network namespace is gone, because process {holder.pid} has exited.")
        user = ["--user", "--preserve-credentials"] if self._support.rootless else []
        return [_tool("nsenter"), "--target", str(holder.pid), *user, "--net", "--"]

    async def _hold(self, unshare: Sequence[str]) -> Process:
        """Start the holder of a new namespace, and wait until it is in there."""
        holder = await self._start([*unshare, "sh", "-c", "echo; read line"])
        assert holder.stdout and holder.stderr
        if not await holder.stdout.readline():
            raise HarnessError(f"Cannot create a network namespace: {_last_line(await holder.stderr.read())}")
        return holder

    async def _ip(self, holder: Process, lines: Sequence[str]) -> None:
        await self._run([*self._enter(holder), _tool("ip"), "-batch", "-"], "\n".join(lines) + "\n")

    async def _run(self, argv: Sequence[str], text: str = "") -> str:
        process = await self._start(argv)
        assert process.stdin
        _send(process, text)
        process.stdin.close()
        output, errors = await process.communicate()
        with suppress(ValueError):  # the network was closed meanwhile
            self._processes.remove(process)
        if process.returncode:
            raise HarnessError(f"`{' '.join(argv)}` failed: {errors.decode(errors='replace').strip()}")
        return output.decode()

    async def _start(self, argv: Sequence[str]) -> Process:
        """Start a process in a session of its own, so that Ctrl-C leaves the network to `close`."""
        try:
            process = await asyncio.create_subprocess_exec(
                *argv, stdin=PIPE, stdout=PIPE, stderr=PIPE, start_new_session=True, limit=1 << 24
            )
        except OSError as error:
            raise HarnessError(f"Cannot start {argv[0]}: {error}") from error
        self._processes.append(process)
        return process


def _send(process: Process, text: str) -> None:
    """Write to the process's standard input, unless it has exited: uvloop would raise."""
    assert process.stdin
    if not process.stdin.is_closing():
        process.stdin.write(text.encode())


def _probe() -> _Support:
    if sys.platform != "linux":
        return _Support(problem="Network namespaces need Linux.")
    for tool, package in _PACKAGES.items():
        if _tool(tool) == tool:
            return _Support(problem=f"The program `{tool}` is missing. Install {package}.")
    complaint = ""
    for rootless in (False, True):
        argv = [*_unshare(rootless), *_PYTHON, "-c", _PROBE, _tool("ip"), _tool("ss")]
        try:
            result = subprocess.run(argv, capture_output=True, timeout=_PATIENCE_S, check=False)
        except (OSError, subprocess.TimeoutExpired) as error:
            return _Support(problem=f"Cannot run `unshare`: {error}")
        if result.returncode == 0:
            return _Support(rootless, reset=b"reset" in result.stdout)
        complaint = _last_line(result.stderr)
    return _Support(
        problem=f"Cannot build a network in a namespace ({complaint}). Run as root (in a container: --privileged), "
        "or allow user namespaces (on Ubuntu: sysctl kernel.apparmor_restrict_unprivileged_userns=0)."
    )


def _unshare(rootless: bool) -> list[str]:
    return [_tool("unshare"), *(["--user", "--map-root-user"] if rootless else []), "--net", "--"]


def _tool(name: str) -> str:
    """Return the path of a program, or its name if it is missing. The PATH of most users lacks `sbin`."""
    return shutil.which(name, path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin", "/sbin"])) or name


def _last_line(output: bytes) -> str:
    return output.decode(errors="replace").strip().rpartition("\n")[2] or "no message"
