"""Real members of etcd on this machine, for tests."""

import asyncio
import os
import signal
from pathlib import Path
from typing import Self

from benchmarks.site import free_ports


class Members:
    """A cluster of etcd in `folder`. Each member can be killed, paused and started again. `scheme` is that for clients."""

    def __init__(self, folder: Path, count: int, *options: str, scheme: str = "http") -> None:
        self._scheme = scheme
        self.folder = folder
        self._options = options
        ports = free_ports(2 * count)
        self.client_ports, self._peer_ports = ports[:count], ports[count:]
        self._processes: dict[int, asyncio.subprocess.Process] = {}

    @property
    def address(self) -> str:
        return "etcd://" + ",".join(f"127.0.0.1:{port}" for port in self.client_ports) + "/test"

    async def __aenter__(self) -> Self:
        for number in range(len(self.client_ports)):
            await self.start(number)
        return self

    async def __aexit__(self, *exc: object) -> None:
        for number in list(self._processes):
            await self.kill(number)

    def reserve(self) -> str:
        """Choose the ports of one more member, and return its URL for peers."""
        client, peer = free_ports(2)
        self.client_ports.append(client)
        self._peer_ports.append(peer)
        return f"http://127.0.0.1:{peer}"

    async def start(self, number: int, *options: str) -> None:
        """Start a member, possibly again."""
        cluster = ",".join(f"m{i}=http://127.0.0.1:{port}" for i, port in enumerate(self._peer_ports))
        peer = f"http://127.0.0.1:{self._peer_ports[number]}"
        client = f"{self._scheme}://127.0.0.1:{self.client_ports[number]}"
        self._processes[number] = await asyncio.create_subprocess_exec(
            "etcd", "--name", f"m{number}", "--data-dir", str(self.folder / f"m{number}"),
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--initial-cluster", cluster, "--log-level", "error", *self._options, *options,
            stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.DEVNULL,
        )  # fmt: skip

    async def kill(self, number: int) -> None:
        process = self._processes.pop(number)
        if process.returncode is None:
            process.kill()
        await process.wait()

    def pause(self, number: int) -> None:
        """Return when all its threads have stopped. Until then, they may still answer a request."""
        process = self._processes[number]
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self, number: int) -> None:
        self._processes[number].send_signal(signal.SIGCONT)
