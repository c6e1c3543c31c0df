"""Restate, an optional peer that `make restate` installs.

Its server looks up an outside host at its start, also without telemetry. So it only ever runs in a new network namespace that has
nothing but loopback. One worker is started there, and starts the server, the service and the clients.
"""

import asyncio
import json
import os
import socket
import sys
import tempfile
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any

from benchmarks import ingress
from benchmarks.bank import ACCOUNTS, Load
from benchmarks.harness import Round, Values
from benchmarks.site import HERE, Child, NotInstalled, Site, Size, free_ports, need
from benchmarks.worker import LIMIT_S, Host

FOLDER = Path(sys.prefix) / "restate"
PACKAGES = FOLDER / "python"
PARTITIONS = 2  # one for each core. The default of 24 is for larger machines
ISOLATE = ("unshare", "--net", "--map-root-user", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
ENVIRONMENT = {"DO_NOT_TRACK": "1", "AWS_EC2_METADATA_DISABLED": "true", "AWS_REGION": "none"}
SETTINGS = f"""
node-name = "bench"
disable-telemetry = true
log-filter = "warn"
listen-mode = "tcp"
bind-ip = "127.0.0.1"
advertised-host = "127.0.0.1"
default-num-partitions = {PARTITIONS}
default-journal-retention = "0s"
"""
SERVICE = (
    "--host 127.0.0.1 --http zttp --http2 --loop uvloop --lifespan off --no-access-log --log-level error"
)


def package() -> Path:
    """Return the folder of the server's package, or raise `NotInstalled`."""
    for found in FOLDER.glob("node_modules/@restatedev/restate-server-linux-*"):
        return found
    raise NotInstalled("Restate (`make restate` installs it)")


def version() -> str | None:
    """Read from a file, because the server must not run here."""
    try:
        return str(json.loads((package() / "package.json").read_text())["version"])
    except NotInstalled:
        return None


def namespace() -> str:
    return os.readlink("/proc/self/ns/net")


async def start_server(site: Site, outside: str, ports: list[int]) -> Child:
    """`outside` is the network namespace of the harness. `ports` are for the cluster, the administration and the ingress."""
    interfaces = [name for _, name in socket.if_nameindex()]
    if namespace() == outside or interfaces != ["lo"]:
        raise RuntimeError(
            "Restate was not started, because it looks up an outside host. It needs a network namespace of its own, "
            f"with loopback alone. This one has: {', '.join(interfaces)}"
        )
    settings = site.folder() / "restate.toml"
    addresses = [
        f'{section}\nbind-address = "127.0.0.1:{port}"\nadvertised-address = "http://127.0.0.1:{port}/"\n'
        for section, port in zip(("", "[admin]", "[ingress]"), ports, strict=True)
    ]
    settings.write_text(SETTINGS + "".join(addresses))
    program = package() / "bin" / "restate-server"
    logged = ("/bin/sh", "-c", 'exec "$@" >&2', "sh")  # nobody reads its output, so a pipe would fill
    return await site.start(*logged, program, "--config-file", settings, cwd=settings.parent, env=ENVIRONMENT)


async def set_up(host: Host, outside: str, folder: str, size: dict[str, Any], load: dict[str, Any]) -> None:
    """The harness ends this site, by killing the worker's descendants and removing `folder`."""
    tempfile.tempdir = folder
    host.kept["site"] = site = await Site(Size(**size)).__aenter__()
    cluster, admin, front, port = free_ports(4)
    server = await start_server(site, outside, [cluster, admin, front])
    command = (
        sys.executable,
        "-P",
        "-m",
        "uvicorn",
        *SERVICE.split(),
        "--port",
        port,
        f"{__package__}.restate_app:app",
    )
    service = await site.start(*command, env={"PYTHONPATH": f"{PACKAGES}{os.pathsep}{HERE.parent}"})
    deadline = time.monotonic() + LIMIT_S

    async def insist(connections: ingress.Connections, path: str, argument: object = None) -> None:
        while True:
            try:
                await connections.post(path, argument)
                return
            except OSError as error:
                for child in (server, service):
                    if child.process.returncode is not None or time.monotonic() > deadline:
                        raise child.failure(f"did not start ({error})") from None
                await asyncio.sleep(0.1)

    await insist(ingress.Connections(admin), "/deployments", {"uri": f"http://127.0.0.1:{port}"})
    connections = ingress.Connections(front)
    for key in range(ACCOUNTS):  # until all partitions have started
        await insist(connections, f"/account/{key}/read")
    host.kept["round"] = await ingress.clients_of(site, [front], Load(**load))


async def one_round(host: Host) -> Values:
    measure: Round = host.kept["round"]
    return await measure()


async def isolated(site: Site, load: Load) -> Round:
    package()
    need("unshare")
    need("ip")
    folder, worker = site.folder(), await site.worker(*ISOLATE)
    await worker.run(set_up, namespace(), str(folder), asdict(site.size), asdict(load))
    return worker.bind(one_round)
