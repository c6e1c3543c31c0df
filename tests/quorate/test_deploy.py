"""The commands in `deploy/` are valid. `make lint` checks the files themselves against their schemas."""

import asyncio
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx
import pytest
import yaml

from quorate import Node
from quorate.cli import main, node_command
from quorate.cli.failures import DONE
from quorate.cli.node_options import NodeOptions
from quorate.core import Address, NodeName, RealEntropy, RealNetwork
from tests.ports import free_ports
from tests.support import run

from .node_in_thread import COOKIE

DEPLOY = Path(__file__).parents[2] / "deploy"
MANIFESTS = sorted(file.name for file in (DEPLOY / "kubernetes").glob("*.yaml"))
VOTERS = "app@a:9101,app@b:9101,app@c:9101"


def commands() -> list[list[str]]:
    """The commands of Compose and systemd, with sample values in place of variables."""
    found = []
    compose = (DEPLOY / "compose.yaml").read_text().replace("*voters", VOTERS)
    found += [re.split(r",\s+", text.replace('"', "")) for text in re.findall(r"command: \[(.*)\]", compose)]
    unit = (DEPLOY / "quorate.service").read_text()
    found += [shlex.split(text) for text in re.findall(r"^ExecStart=\S+ (.*)$", unit, re.MULTILINE)]
    return [
        [part.replace("${NAME}", "app@a:9101").replace("${VOTERS}", VOTERS) for part in one] for one in found
    ]


def pod_of(manifest: str) -> Any:
    *_, workload = yaml.safe_load_all((DEPLOY / "kubernetes" / manifest).read_text())
    return workload["spec"]["template"]


def in_pod(manifest: str, ip: str, store: str) -> tuple[list[str], dict[str, str]]:
    """The arguments and the environment of the container, as Kubernetes expands them."""
    (container,) = pod_of(manifest)["spec"]["containers"]
    sources = {
        "status.podIP": ip,
        "metadata.name": "quorate-1",
        "cookie": COOKIE,
        "store": store,
        "join-only": "false",
    }
    environ: dict[str, str] = {}

    def expand(text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: environ[found[1]], text)

    for variable in container["env"]:  # each may use only earlier ones
        if "value" in variable:
            environ[variable["name"]] = expand(variable["value"])
        else:
            (source,) = variable["valueFrom"].values()
            environ[variable["name"]] = sources[source.get("fieldPath") or source["key"]]
    return [expand(argument) for argument in container["args"]], environ


def parsed(command: list[str], monkeypatch: pytest.MonkeyPatch) -> tuple[Node, NodeOptions, Address | None]:
    """Run the command without opening a port. Returns its node, its options, and the address of its metrics."""
    started: list[tuple[Node, NodeOptions]] = []
    metrics: list[Address] = []

    class NotServed:
        def __init__(self, node: Node, options: NodeOptions, orders: Any) -> None:
            started.append((node, options))

        async def run(self) -> int:
            return DONE

    def not_listening(port: int, host: str) -> tuple[Mock, None]:
        metrics.append(Address(host, port))
        return Mock(), None

    monkeypatch.setattr(node_command, "_Serving", NotServed)
    monkeypatch.setattr("prometheus_client.start_http_server", not_listening)
    assert len(command) > 2
    assert main(command) == DONE
    ((node, options),) = started
    return node, options, next(iter(metrics), None)


@pytest.mark.parametrize("command", commands(), ids=lambda command: command[2])
def test_the_options_of_a_deployed_node_are_valid(
    command: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    node, options, _ = parsed(command, monkeypatch)
    assert node.name == command[2]
    assert (options.grace_s, options.lossless_store) == (30, False)


@pytest.mark.parametrize("ip", ["10.1.0.7", "fd00:10:244::7"])
@pytest.mark.parametrize("manifest", MANIFESTS)
def test_a_pod_listens_where_its_probes_and_its_scrapes_arrive(
    manifest: str, ip: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    command, environ = in_pod(manifest, ip, "postgresql://app@127.0.0.1/app")
    for variable, value in environ.items():
        monkeypatch.setenv(variable, value)
    node, options, metrics = parsed(command, monkeypatch)
    name = NodeName.parse(node.name)
    ports = {
        port["name"]: port["containerPort"] for port in pod_of(manifest)["spec"]["containers"][0]["ports"]
    }
    listens = Address(options.listen_host or name.host, name.port)
    assert listens == Address.parse(environ["QUORATE_NODE"]) == Address(ip, ports["quorate"])
    assert metrics == Address(ip, ports["metrics"])
    assert (options.grace_s, options.lossless_store) == (30, False)  # only the user can make that promise


@pytest.mark.parametrize("manifest", MANIFESTS)
def test_a_pod_runs_the_image_that_the_dockerfile_builds(manifest: str) -> None:
    project = tomllib.loads((DEPLOY.parent / "pyproject.toml").read_text())["project"]
    dockerfile = (DEPLOY / "Dockerfile").read_text()
    image = pod_of(manifest)["spec"]["containers"][0]["image"]
    assert image == f"quorate:{project['version']}"  # without a tag, Kubernetes would always pull it
    assert f"-t {image} " in dockerfile
    (extras,) = re.findall(r"'\.\[(.*)\]'", dockerfile)
    assert {"metrics", "postgres"} <= {*extras.split(",")} <= {*project["optional-dependencies"]}


def test_voters_whose_ipv4_addresses_are_in_brackets_found_their_cluster(tmp_path: Path) -> None:
    async def found() -> None:
        (port,) = await free_ports(RealNetwork(), RealEntropy(), 1)
        name = f"a@[127.0.0.1]:{port}"
        async with Node(name, voters=[name], data_dir=tmp_path, cookie=COOKIE, preset="local") as node:
            await node.ready()
            assert [*node.store.status().voters] == [node.name] == [f"a@127.0.0.1:{port}"]

    run(found())


def test_no_two_voters_share_a_machine() -> None:
    pod = pod_of("voters.yaml")
    assert pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] == [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": pod["metadata"]["labels"]}}
    ]


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("ip", ["127.0.0.1", "::1"])
def test_a_pod_with_a_database_passes_its_probes_and_serves_metrics(ip: str, tmp_path: Path) -> None:
    try:
        socket.create_server((ip, 0), family=socket.AF_INET6 if ":" in ip else socket.AF_INET).close()
    except OSError:
        pytest.skip(f"this machine has no address {ip}")
    ports = dict(zip(("9101", "9102"), asyncio.run(free_ports(RealNetwork(), RealEntropy(), 2)), strict=True))

    def moved(text: str) -> str:
        return re.sub(r"(?<=\]:)910[12]", lambda old: str(ports[old[0]]), text)

    command, environ = in_pod("postgres.yaml", ip, f"sqlite://{tmp_path}/quorate.db")
    environ = os.environ | {variable: moved(value) for variable, value in environ.items()}
    (container,) = pod_of("postgres.yaml")["spec"]["containers"]
    program = [sys.executable, "-m", "quorate", *map(moved, command)]
    with subprocess.Popen(program, env=environ, stdout=subprocess.PIPE, text=True) as node:
        try:
            assert node.stdout is not None
            assert any("is open" in line for line in node.stdout)
            for probe in ("livenessProbe", "readinessProbe"):
                subprocess.run(
                    [sys.executable, "-m", *container[probe]["exec"]["command"]], env=environ, check=True
                )
            scrape = httpx.get(f"http://{Address(ip, ports['9102'])}/metrics", trust_env=False, timeout=30)
            assert f'quorate_ready{{node="app@{Address(ip, ports["9101"])}"}} 1.0' in scrape.text
        finally:
            node.kill()


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not installed")
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    unit = tmp_path / "quorate.service"  # the program has to exist
    unit.write_text((DEPLOY / unit.name).read_text().replace("/usr/local/bin/quorate", sys.executable))
    ran = subprocess.run(
        ["systemd-analyze", "verify", str(unit)], capture_output=True, text=True, check=False
    )
    complaints = [line for line in ran.stderr.splitlines() if unit.name in line]
    assert (ran.returncode, complaints) == (0, [])


@pytest.mark.parametrize("manifest", MANIFESTS)
def test_each_pod_meets_the_restricted_security_level(manifest):
    pod = pod_of(manifest)["spec"]
    assert pod["securityContext"]["runAsNonRoot"]
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    for container in pod["containers"]:
        assert container["securityContext"] == {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
        }


def test_the_image_has_an_init_program_that_collects_orphans() -> None:
    text = (DEPLOY / "Dockerfile").read_text()
    assert re.findall(r"^ENTRYPOINT (.*)", text, re.MULTILINE) == ['["tini", "--", "quorate"]']
    assert re.search(r"apt-get install .* tini\b", text)


PROBE = """
import sys
from quorate.cli import main
code = main(sys.argv[1:])
print(code, *sorted({"quorate.cli.app", "quorate.registry", "rich", "pydantic"} & set(sys.modules)))
"""


@pytest.mark.long
def test_no_probe_loads_the_registry_and_those_without_options_load_no_other_command() -> None:
    containers = [pod_of(manifest)["spec"]["containers"][0] for manifest in MANIFESTS]
    probes = {
        tuple(one[f"{kind}Probe"]["exec"]["command"])
        for one in containers
        for kind in ("liveness", "readiness")
    }

    async def printed() -> list[str]:
        async with Node("a@127.0.0.1", cookie=COOKIE) as node:
            await node.ready()
            env = {**os.environ, "QUORATE_NODE": node.name, "QUORATE_COOKIE": COOKIE}
            commands = [[sys.executable, "-c", PROBE, *words] for _, *words in sorted(probes)]
            commands.append([sys.executable, "-c", PROBE, "health", "--node", node.name])
            return [
                await asyncio.to_thread(subprocess.check_output, one, env=env, text=True) for one in commands
            ]

    assert run(printed()) == ["ready\n0\n", "live\n0\n", "ready\n0 pydantic quorate.cli.app rich\n"]
