"""`grace_s` and `lossless_store` reach the node of each host, and a wrong value is refused at the start."""

import os
import subprocess
import sys
import threading
from contextlib import suppress
from unittest.mock import Mock

import pytest

import quorate
from quorate import cli
from quorate.asgi import lifespan
from quorate.cli import node_command
from quorate.cli.failures import USAGE
from quorate.core import SYNC_LIMIT_S
from quorate.core.host import real_disk
from quorate.jepsen_like import Simulation, simulate
from tests.support import run

from .node_in_thread import COOKIE
from .test_deploy import parsed

GRACE = {"grace_s": 120, "lossless_store": True}


@pytest.mark.parametrize(
    ("flags", "variables", "expected"),
    [
        ([], {}, (10, False)),
        (["--grace-s", "120", "--lossless-store"], {}, (120, True)),
        ([], {"QUORATE_GRACE_S": '"120"\r', "QUORATE_LOSSLESS_STORE": "true "}, (120, True)),
        (["--grace-s=0.5"], {"QUORATE_GRACE_S": "120", "QUORATE_LOSSLESS_STORE": "false"}, (0.5, False)),
        ([], {"QUORATE_GRACE_S": "", "QUORATE_LOSSLESS_STORE": ""}, (10, False)),
    ],
)
def test_the_command_takes_flags_and_variables(flags, variables, expected, monkeypatch):
    for name, value in {"QUORATE_COOKIE": COOKIE, **variables}.items():
        monkeypatch.setenv(name, value)
    made = Mock(wraps=quorate.Node)
    monkeypatch.setattr(node_command, "Node", made)
    parsed(["node", "--store", "memory", *flags], monkeypatch)
    assert (made.call_args.kwargs["grace_s"], made.call_args.kwargs["lossless_store"]) == expected


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        (["--grace-s=-1"], "from 0 to 3600, not -1"),
        (["--grace-s=nan"], "from 0 to 3600, not nan"),
        (["--grace-s=2m"], "should be a valid number"),
        (["--lossless-store", "--grace-s=0"], "set grace_s (--grace-s) above 0"),
    ],
)
def test_the_command_refuses_a_wrong_value(flags, cause, monkeypatch, capsys):
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    assert cli.main(["node", "--store", "memory", *flags]) == USAGE
    assert cause in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize(
    "host",
    [
        lambda **options: lifespan(store="memory", **options),
        lambda **options: quorate.start(store="memory", **options),
        lambda **options: quorate.start(store="memory", owns=False, **options),
        Simulation,
        quorate.sim_test,
    ],
)
def test_each_host_refuses_a_wrong_value(host):
    with pytest.raises(quorate.ConfigError, match=r"grace_s must be a number of seconds .* not '120'"):
        host(grace_s="120")


def test_the_lifespan_passes_them_on(tmp_path):
    async def main():
        async with lifespan(store=f"sqlite://{tmp_path}/q.db", topology="none", **GRACE)(None) as state:
            assert state["node"].status().items() >= GRACE.items()

    run(main())


def test_start_passes_them_on(tmp_path):
    url = f"sqlite://{tmp_path}/q.db"

    async def terms():
        async with quorate.Node(store=url, topology="none") as node:
            await node.ready()
            return (await node.store.sessions())[0].terms

    with quorate.start(store=url, topology="none", owns=True, **GRACE) as started:
        started.ready()
        assert run(terms())[:2] == (120, True)


DJANGO = """
import django, pathlib
from django.conf import settings
settings.configure(INSTALLED_APPS=["quorate.django"], QUORATE={"store": pathlib.Path.cwd() / "q.db", "topology": "none", "owns": True, **%r})
django.setup()
from quorate.django import cluster
cluster.ready()
import quorate
async def terms():
    async with quorate.Node(store=pathlib.Path.cwd() / "q.db", topology="none") as node:
        await node.ready()
        print((await node.store.sessions())[0].terms)
quorate.run(terms())
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "text"),
    [(GRACE, "Terms(grace_s=120.0, lossless=True,"), ({"grace_s": "120"}, "grace_s must be a number")],
)
def test_django_takes_them_from_its_settings(options, text, tmp_path):
    command = [sys.executable, "-c", DJANGO % options]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert text in ran.stdout + ran.stderr


@quorate.sim_test(seeds=1, nodes=1, faults="none", time_s=1, store="sql", **GRACE)
async def test_a_sim_test_passes_them_on(sim):
    assert sim.node("n1").status().items() >= GRACE.items()


@pytest.mark.parametrize(("stall_s", "survives"), [(SYNC_LIMIT_S + 15, True), (SYNC_LIMIT_S + 65, False)])
def test_a_voter_waits_for_a_hung_disk_for_its_grace_too(stall_s, survives):
    async def main():
        async with Simulation(nodes=3, grace_s=60) as sim:
            nodes = [sim.node(name) for name in sim.names]
            for name, node in zip(sim.names, nodes, strict=True):
                await sim.start(name, node.ready())
            sessions = [node.store.session.id for node in nodes]
            for name in sim.names:
                sim.disk(name).freeze()
            for name, node in zip(sim.names, nodes, strict=True):
                sim.start(name, write(node))
            await sim.run_for(stall_s)
            if not survives:
                assert not all(node.health().live for node in nodes)
                return
            for name in sim.names:
                sim.disk(name).thaw()
            await sim.run_for(15)
            assert [node.store.session.peek() for node in nodes] == sessions

    async def write(node):
        with suppress(quorate.QuorateError):
            await node.registry.register(node.name, await node.start(quorate.GenServer))

    simulate(main)


@pytest.mark.long
def test_a_real_disk_gets_the_grace_too(tmp_path, monkeypatch):
    async def main():
        disk = quorate.Node(
            "a@127.0.0.1:9101", cookie=COOKIE, data_dir=tmp_path, grace_s=0.6
        ).lowlevel.runtime.disk
        file = await disk.create("file")
        released = threading.Event()
        monkeypatch.setattr(os, "fdatasync", lambda _: released.wait())
        monkeypatch.setattr(os, "fsync", lambda _: released.wait())
        try:
            file.append(b"x")
            with pytest.raises(OSError, match="has not answered for 1 s"):
                await file.sync()
        finally:
            released.set()
            file.close()
            disk.close()

    monkeypatch.setattr(real_disk, "SYNC_LIMIT_S", 0.01)
    run(main())
