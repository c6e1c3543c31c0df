"""How the proxy tells the connections of nodes from others, on each platform's path."""

import socket
import subprocess

import pytest

from quorate.jepsen_like.real.networks import owners, proxy
from quorate.jepsen_like.real.networks.backend import Shape
from quorate.jepsen_like.real.networks.proxy import ProxyNetwork
from tests.jepsen_like.real.networks.support import PUPPET, laboratory, passes
from tests.support import run

pytestmark = pytest.mark.long

CUTS = {("a", "b"): Shape(cut=True), ("b", "a"): Shape(cut=True)}


@pytest.fixture(autouse=True, params=["native", "as on macOS"])
def platform(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param != "native":
        if not proxy._can_bind("::1", 0):
            pytest.skip("this machine has no IPv6 loopback address")
        monkeypatch.setattr(owners, "_has_inodes", lambda: False)
        monkeypatch.setattr(proxy, "_second_loopback", lambda: "::1")


def test_processes_outside_the_nodes_pass_every_cut() -> None:
    async def main() -> None:
        async with laboratory(ProxyNetwork) as lab:
            await lab.network.shape(CUTS)
            await lab.connect(await lab.spawn(PUPPET), "b")
            address = lab.network.address("b")
            with socket.create_connection((address.host, address.port)) as own:
                own.sendall(b"own")
                await lab.b("accept", "own", "server")
                assert await lab.b("receive", "own", 3) == "own"
            assert await lab.network.counts() == {}

    run(main())


def test_a_descendant_is_recognised_without_the_environment_of_the_command() -> None:
    async def main() -> None:
        async with laboratory(ProxyNetwork) as lab:
            plain = await lab.spawn(PUPPET)
            lab.network.started("a", plain.pid)
            await plain("fork")
            await lab.network.shape(CUTS)
            await lab.dial(plain, "b")
            await lab.evidence("a", "b", "blocked")

    run(main())


def test_a_connection_whose_owner_is_gone_passes_only_if_no_cut_could_apply() -> None:
    def send_and_exit(port: int, text: str) -> None:
        """Blocks the loop, so the proxy sees the connection only after the process has ended."""
        calls = f'["dial", "x", "127.0.0.1", {port}]\n["send", "x", "{text}"]\n'
        subprocess.run(PUPPET, input=calls.encode(), capture_output=True, check=True)

    async def main() -> None:
        async with laboratory(ProxyNetwork) as lab:
            await lab.network.shape(CUTS)
            send_and_exit(lab.network.address("b").port, "dropped")
            send_and_exit(lab.network.address("c").port, "passed")
            await lab.c("accept", "x", "server")
            assert await lab.c("receive", "x", 100) == "passed"
            await lab.settle()
            assert await lab.b("readable", "server") is False

    run(main())


def test_a_slow_reader_fills_the_buffers_of_its_sender() -> None:
    async def main() -> None:
        async with laboratory(ProxyNetwork) as lab:
            await lab.connect(lab.a, "b")
            await lab.network.shape({("a", "b"): Shape(read_bytes_per_s=1000)})
            assert await lab.a("flood", "x", 64 << 20) < 16 << 20
            await passes(lab.b, lab.a)

    run(main())


def test_a_receiver_that_does_not_read_stops_its_sender() -> None:
    async def main() -> None:
        async with laboratory(ProxyNetwork) as lab:
            await lab.connect(lab.a, "b")
            sent = await lab.a("flood", "x", 256 << 20)
            assert sent < 64 << 20
            await lab.a("close", "x")
            assert await lab.b("drain", "x") == sent

    run(main())
