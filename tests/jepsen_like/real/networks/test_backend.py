"""What every network promises, tested with real processes."""

import asyncio
import functools
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable

import psutil
import pytest
import uvloop

from quorate.core import ConfigError
from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.networks import find_network
from quorate.jepsen_like.real.networks.backend import PORTS, Ability, Backend, Counts, Shape
from quorate.jepsen_like.real.networks.netns import NamespaceNetwork
from tests.core.links.support import until
from tests.jepsen_like.real.networks.support import Lab, alive, laboratory, passes

pytestmark = pytest.mark.long

AB, BA = ("a", "b"), ("b", "a")
CUT = Shape(cut=True)
Run = Callable[[Callable[[Lab], Awaitable[None]]], None]


@functools.cache
def find_or_skip(name: str) -> type[Backend]:
    try:
        return find_network(name)
    except ConfigError as error:
        pytest.skip(str(error))


@pytest.fixture(params=["proxy", "netns"])
def kind(request: pytest.FixtureRequest) -> type[Backend]:
    return find_or_skip(request.param)


@pytest.fixture(params=["proxy-asyncio", "proxy-uvloop", "netns-uvloop"])
def run(request: pytest.FixtureRequest) -> Run:
    """Run a scenario. An exception in a callback of the loop fails the test."""
    name, loop = request.param.split("-")
    kind = find_or_skip(name)

    async def main(scenario: Callable[[Lab], Awaitable[None]]) -> None:
        errors: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        async with laboratory(kind) as lab:
            await scenario(lab)
        assert errors == []

    return lambda scenario: (uvloop.run if loop == "uvloop" else asyncio.run)(main(scenario))


def test_without_faults_bytes_and_half_closes_pass_and_leave_no_evidence(run: Run) -> None:
    async def scenario(lab: Lab) -> None:
        assert await lab.a("pid") == lab.a.pid
        assert len({lab.network.address(node, port) for node in "abc" for port in range(PORTS)}) == 3 * PORTS
        await lab.connect(lab.a, "b")
        await lab.a("stream", "x", 400_000)
        assert await lab.b("intact", "x", 400_000) is True
        await lab.a("finish", "x")
        assert await lab.b("receive", "x", 1) == ""
        await passes(lab.b, lab.a)
        await lab.b("close", "x")
        assert await lab.a("receive", "x", 1) == ""
        assert await lab.network.counts() == {}

    run(scenario)


def test_a_cut_silently_holds_one_direction_of_one_link_until_it_ends(run: Run) -> None:
    async def scenario(lab: Lab) -> None:
        await lab.connect(lab.a, "b")
        await lab.connect(lab.b, "a", "y")
        await lab.network.shape({AB: CUT, ("a", "a"): CUT})
        await passes(lab.b, lab.a)
        await lab.a("send", "x", "held")
        await lab.a("close", "y")
        await lab.evidence("a", "b", "blocked", 2)
        await lab.connect(lab.a, "c", "z")
        await lab.dial(lab.a, "a", "self")
        assert await lab.a("accept", "accepted", "server") is None
        await lab.settle()
        assert [await lab.b("readable", "x"), await lab.b("readable", "y")] == [False, False]
        assert await lab.a("readable", "x") is False
        assert list(await lab.network.counts()) == [AB]
        await lab.network.shape({})
        assert [await lab.b("receive", "x", 4), await lab.b("receive", "y", 1)] == ["held", ""]

    run(scenario)


@pytest.mark.parametrize("link", [AB, BA], ids=["there", "back"])
def test_a_dial_does_not_cross_a_cut_and_one_that_was_given_up_never_arrives(
    run: Run, link: tuple[str, str]
) -> None:
    async def scenario(lab: Lab) -> None:
        await lab.network.shape({link: CUT})
        await lab.dial(lab.a, "b", "given up")
        await lab.evidence(*link, "blocked")
        await lab.a("close", "given up")
        await lab.dial(lab.a, "b")
        await lab.evidence(*link, "blocked", 2)
        await lab.settle()
        assert [await lab.b("readable", "server"), await lab.a("readable", "x")] == [False, False]
        await lab.network.shape({})
        await lab.b("accept", "x", "server")
        await passes(lab.a, lab.b)
        assert await lab.b("readable", "server") is False

    run(scenario)


@pytest.mark.parametrize("how", ["fork", "daemonise"])
def test_the_descendants_of_a_node_are_behind_its_cuts(run: Run, how: str) -> None:
    async def scenario(lab: Lab) -> None:
        await lab.a(how)
        await lab.network.shape({AB: CUT})
        await lab.dial(lab.a, "b")
        await lab.evidence("a", "b", "blocked")

    run(scenario)


def test_a_sender_behind_a_cut_runs_out_of_buffers_and_loses_nothing(run: Run) -> None:
    async def scenario(lab: Lab) -> None:
        await lab.connect(lab.a, "b")
        await lab.network.shape({AB: CUT})
        sent = await lab.a("flood", "x", 64 << 20)
        assert sent < 16 << 20
        await lab.a("close", "x")
        await lab.network.shape({})
        assert await lab.b("drain", "x") == sent

    run(scenario)


@pytest.mark.parametrize(
    ("ability", "shape", "evidence", "at_least_s"),
    [
        ("delay", Shape(delay_s=0.05, jitter_s=0.02), "delayed", 0.05),
        ("bandwidth", Shape(bytes_per_s=400_000), "throttled", 0.2),
        ("slow-reader", Shape(read_bytes_per_s=400_000), "throttled", 0.2),
        ("loss", Shape(loss=0.2), "lost", 0),
    ],
    ids=["delay", "bandwidth", "slow-reader", "loss"],
)
def test_a_fault_slows_a_stream_and_keeps_it_intact_or_is_refused(
    run: Run, ability: Ability, shape: Shape, evidence: str, at_least_s: float
) -> None:
    async def scenario(lab: Lab) -> None:
        if ability not in lab.network.abilities():
            with pytest.raises(HarnessError, match="cannot"):
                await lab.network.shape({AB: shape})
            return
        await lab.connect(lab.a, "b")
        await lab.network.shape({AB: shape})
        counts, clock = Counts(), asyncio.get_running_loop().time
        while counts == Counts():  # a loss is random
            began = clock()
            await lab.a("stream", "x", 10_000)
            assert await lab.b("intact", "x", 10_000) is True
            assert clock() - began > 0.8 * at_least_s  # a busy machine only adds to it
            counts = (await lab.network.counts()).get(AB, Counts())
        assert counts == Counts(**{evidence: getattr(counts, evidence)})
        assert list(await lab.network.counts()) == [AB]

    run(scenario)


@pytest.mark.parametrize("shape", [Shape(delay_s=3600), Shape(bytes_per_s=0.001)], ids=["delay", "bandwidth"])
def test_what_a_fault_holds_arrives_when_the_fault_ends(run: Run, shape: Shape) -> None:
    async def scenario(lab: Lab) -> None:
        await lab.connect(lab.a, "b")
        await lab.network.shape({AB: shape})
        await lab.a("send", "x", "late")
        await lab.settle()
        assert await lab.b("readable", "x") is False
        await lab.network.shape({})
        assert await lab.b("receive", "x", 4) == "late"

    run(scenario)


@pytest.mark.parametrize("shape", [Shape(), CUT], ids=["healthy", "cut"])
def test_a_reset_fails_both_ends_of_the_connections_between_two_machines(run: Run, shape: Shape) -> None:
    async def scenario(lab: Lab) -> None:
        if "reset" not in lab.network.abilities():
            pytest.skip("the kernel lacks CONFIG_INET_DIAG_DESTROY")
        await lab.connect(lab.a, "b")
        await lab.connect(lab.b, "a", "y")
        await lab.connect(lab.a, "c", "z")
        await lab.network.shape({AB: shape, BA: shape})
        assert await lab.network.reset("a", "b") == 2
        results = {await puppet("receive", name, 1) for puppet in (lab.a, lab.b) for name in "xy"}
        assert results <= {"ConnectionResetError", "ConnectionAbortedError"}
        assert await lab.network.reset("a", "b") == 0
        await passes(lab.a, lab.c, "z")

    run(scenario)


def test_a_reset_by_a_node_reaches_its_peer(run: Run) -> None:
    async def scenario(lab: Lab) -> None:
        await lab.connect(lab.a, "b")
        await lab.a("abort", "x")
        assert await lab.b("receive", "x", 1) == "ConnectionResetError"

    run(scenario)


def test_a_node_that_is_down_refuses_and_gets_its_port_back(run: Run) -> None:
    async def scenario(lab: Lab) -> None:
        await lab.connect(lab.a, "b")
        process = psutil.Process(lab.b.pid)
        process.kill()
        assert await lab.a("receive", "x", 1) == ""
        await until(lambda: not alive(process))
        error = await lab.dial(lab.a, "b") or await lab.a("receive", "x", 1)
        assert error in ("ConnectionRefusedError", "ConnectionResetError")
        lab.b = await lab.start("b")
        await lab.connect(lab.a, "b")

    run(scenario)


def test_two_networks_do_not_disturb_each_other(run: Run) -> None:
    async def scenario(lab: Lab) -> None:
        await lab.network.shape({AB: CUT, BA: CUT})
        async with laboratory(type(lab.network)) as second:
            await second.connect(second.a, "b")
        assert await lab.network.counts() == {}

    run(scenario)


def test_closing_leaves_no_process_and_no_descriptor(kind: type[Backend]) -> None:
    async def main() -> None:
        await kind(["a"]).close()
        this = psutil.Process()
        children, descriptors = set(this.children()), this.num_fds()
        async with laboratory(kind) as lab:
            await lab.connect(lab.a, "b")
            await lab.network.shape({AB: CUT})
            await lab.dial(lab.a, "b", "y")
            await lab.evidence("a", "b", "blocked")
        await lab.network.close()
        assert set(this.children()) <= children
        await until(lambda: this.num_fds() <= descriptors)

    asyncio.run(main())


HARNESS = """
import asyncio, signal, sys
from quorate.jepsen_like.real.networks import find_network

async def main():
    network = find_network(sys.argv[1])(["a", "b"])
    await network.open()
    interrupted = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGINT, interrupted.set)
    print("open", flush=True)
    await interrupted.wait()
    process = await asyncio.create_subprocess_exec(*network.command("a", ["true"]))
    print(await process.wait(), await network.counts(), flush=True)
    await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.mark.usefixtures("children_take_sigint")
def test_the_network_survives_ctrl_c_and_nothing_survives_sigkill(kind: type[Backend]) -> None:
    argv, interfaces = [sys.executable, "-c", HARNESS, kind.name], socket.if_nameindex()
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, start_new_session=True) as harness:
        try:
            assert harness.stdout is not None
            assert harness.stdout.readline() == "open\n"
            helpers = psutil.Process(harness.pid).children(recursive=True)
            assert bool(helpers) == (kind is NamespaceNetwork)
            assert socket.if_nameindex() == interfaces
            os.killpg(harness.pid, signal.SIGINT)
            assert harness.stdout.readline() == "0 {}\n"
        finally:
            harness.kill()
    asyncio.run(until(lambda: not any(map(alive, helpers))))
