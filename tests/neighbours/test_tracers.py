"""Beside Sentry and OpenTelemetry, a name has one owner, and only the program's own queries are traced."""

import asyncio
import json
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from benchmarks.site import free_ports
from tests import servers
from tests.consensus.engines.etcd.members import Members

from .plugin import ONE_OWNER, beside

pytestmark = pytest.mark.long


def output_of(*module):
    command = [sys.executable, "-m", *module]
    ran = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


@pytest.mark.nightly
def test_a_name_has_one_owner():
    output_of("pytest", "-q", "--tb=short", *beside("tracers"), *ONE_OWNER)


@pytest.mark.nightly
def test_a_node_makes_no_spans_on_any_store_but_its_objects_do(tmp_path):
    async def spans(*addresses):
        async with Members(tmp_path, 1) as etcd:
            return output_of(
                "tests.neighbours.traced_nodes", *addresses, etcd.address, f"sqlite://{tmp_path}/q.db"
            )

    with (
        servers.folder() as sockets,
        servers.postgres(sockets) as postgres,
        servers.redis(tmp_path, *free_ports(1)) as redis,
    ):
        found = Counter(map(" ".join, json.loads(asyncio.run(spans(postgres, redis)))))
    assert set(found) == {"otel SELECT", "otel ECHO", "otel VACUUM", "sentry SELECT 42"}, found
    assert found["otel SELECT"] == found["sentry SELECT 42"] and min(found.values()) >= 3
