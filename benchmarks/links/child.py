"""One side of the link benchmark, in an OS process of its own.

python -m benchmarks.links.child client|server SYSTEM PLAN ADDRESS [CERTIFICATES]

The server runs until its standard input closes. The client prints its figures as a line of JSON.
"""

import cProfile
import importlib
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path

import uvloop

from benchmarks.peers import free_address, ready

from .method import Plan, measure


def command(side: str, module: str, plan: Plan, address: str, *options: str) -> list[str]:
    return [
        sys.executable,
        "-m",
        "benchmarks.links.child",
        side,
        module,
        json.dumps(asdict(plan)),
        address,
        *options,
    ]


@contextmanager
def server(module: str, plan: Plan, *options: str) -> Iterator[str]:
    """Run the server of a system, and yield its address."""
    address, pipe = free_address(), subprocess.PIPE
    with subprocess.Popen(
        command("server", module, plan, address, *options), stdin=pipe, stdout=pipe
    ) as process:
        assert process.stdout is not None
        if not process.stdout.readline():
            raise RuntimeError("the server did not start; see its error above")
        yield address


@contextmanager
def _profiled(folder: str | None, name: str) -> Iterator[None]:
    if folder is None:
        yield
        return
    with cProfile.Profile() as profile:
        yield
    profile.dump_stats(Path(folder) / f"{name}.prof")


async def main(side: str, module: str, plan_json: str, address: str, *options: str) -> None:
    system, plan = importlib.import_module(f"benchmarks.links.{module}"), Plan(**json.loads(plan_json))
    name = f"{module}{'-tls' if options else ''}-{side}"
    if side == "server":
        async with system.serve(address, *options):
            with _profiled(plan.profile, name):
                await ready()
    else:
        async with system.connect(address, *options) as client:
            with _profiled(plan.profile, name):
                figures = await measure(client, plan)
        print(json.dumps(figures))


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
