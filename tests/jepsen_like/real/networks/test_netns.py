"""What only the network of namespaces does, and how a network is chosen."""

import asyncio
import os
import subprocess
from asyncio.subprocess import Process
from pathlib import Path

import psutil
import pytest
import uvloop

from quorate.core import ConfigError
from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.networks import find_network, netns
from quorate.jepsen_like.real.networks.netns import NamespaceNetwork
from quorate.jepsen_like.real.networks.proxy import ProxyNetwork
from tests.core.links.support import until
from tests.jepsen_like.real.networks.support import laboratory
from tests.support import run

pytestmark = pytest.mark.long


@pytest.fixture
def available() -> None:
    if (problem := NamespaceNetwork.unavailable()) is not None:
        pytest.skip(problem)


@pytest.mark.usefixtures("available")
@pytest.mark.parametrize("rootless", [False, True], ids=["as found", "in a user namespace"])
def test_a_node_can_mount_a_file_system_of_its_own(
    rootless: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if rootless:
        if subprocess.run([*netns._unshare(rootless), "true"], check=False).returncode:
            pytest.skip("user namespaces are not allowed")
        monkeypatch.setattr(netns, "_probe", lambda: netns._Support(rootless=True))

    async def main() -> None:
        async with laboratory(NamespaceNetwork) as lab:
            await lab.connect(lab.a, "b")
            script = 'mount -t tmpfs tmpfs "$0" && touch "$0/private"'
            argv = lab.network.command("a", ["unshare", "-m", "sh", "-c", script, str(tmp_path)])
            assert await (await asyncio.create_subprocess_exec(*argv)).wait() == 0

    run(main())
    assert list(tmp_path.iterdir()) == []


@pytest.mark.usefixtures("available")
def test_a_cancelled_request_is_harmless_and_a_dead_switch_is_an_error() -> None:
    async def main() -> None:
        async with laboratory(NamespaceNetwork) as lab:
            assert isinstance(lab.network, NamespaceNetwork) and lab.network._switch is not None
            switch = psutil.Process(lab.network._switch.pid)
            for _ in range(2):  # the second time, a late reply must not be taken for the answer
                await lab.network.counts()
                switch.suspend()
                await until(lambda: switch.status() == psutil.STATUS_STOPPED)
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(lab.network.counts(), 0.01)
                switch.resume()
            switch.kill()
            with pytest.raises(HarnessError, match="switch has exited"):
                await lab.network.counts()

    run(main())


def test_a_command_may_exit_before_it_is_given_its_input(monkeypatch: pytest.MonkeyPatch) -> None:
    network = NamespaceNetwork(["a"])
    start = network._start

    async def start_on_a_busy_machine(argv: list[str]) -> Process:
        process = await start(argv)
        await process.wait()
        return process

    async def main() -> None:
        assert await network._run(["echo", "done"]) == "done\n"
        with pytest.raises(HarnessError, match="failed: refused"):
            await network._run(["sh", "-c", "echo refused >&2; exit 1"], "input")

    monkeypatch.setattr(network, "_start", start_on_a_busy_machine)
    uvloop.run(main())  # it raises for a write to a closed pipe, which asyncio ignores


@pytest.mark.usefixtures("available")
def test_auto_prefers_namespaces_and_falls_back_to_the_proxy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert find_network("auto") is NamespaceNetwork
    (tmp_path / "unshare").write_text("#!/bin/sh\necho 'Operation not permitted' >&2\nexit 1\n")
    (tmp_path / "unshare").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    assert find_network("auto") is ProxyNetwork
    with pytest.raises(ConfigError, match=r"Operation not permitted.*Run as root"):
        find_network("netns")


def test_an_unknown_network_is_an_error_that_names_the_known_ones() -> None:
    with pytest.raises(ConfigError, match=r"Unknown network 'docker'\. Choose auto, proxy or netns"):
        find_network("docker")
