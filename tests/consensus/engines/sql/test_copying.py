"""Copies into and out of a database whose server changes, or whose nodes were killed."""

import pytest

from quorate.consensus import KeyValue
from quorate.consensus.engines.sql.copying import read_stopped, reading, release, seal, write_keys
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.core import ConfigError
from quorate.jepsen_like.simulation.database import DatabaseServer
from tests.consensus.conformance.keys import put

from .test_store import on

KEPT, OF_A_SESSION = KeyValue(b"a", b"1", 5, 7, 2, 0), KeyValue(b"b", b"2", 6, 6, 1, 3)
FAR_AHEAD = 1 << 60  # of the server's clock


def written(c):
    return c.do(write_keys(c.server.connect(), c.clock, c.entropy, [KEPT, OF_A_SESSION], FAR_AHEAD))


async def read_state(c):
    async with reading(c.server.connect(), c.clock, lambda _: False) as (machine, _):
        return machine


@on(1)
async def test_an_interrupted_copy_is_completed_after_a_restart_of_the_server(c):
    c.server = DatabaseServer(c.clock, c.entropy)  # one without a cluster
    with c.server.trouble("full", calls=["put_part"]), pytest.raises(DatabaseProblem):
        await written(c)
    early = c.start("early")
    c.server.restart()
    await c.pass_time(10)
    assert not early.session.id
    assert await written(c) == 1
    await c.until(early.session.valid)
    assert await c.do(early.range(b"")) == [KEPT]
    assert (await put(c, early, b"new")).mod_revision > FAR_AHEAD


@on(1)
async def test_a_killed_node_does_not_prevent_a_copy(c):
    items = [
        await put(c, c.stores[0], b"%02d" % number, bytes(2000)) for number in range(30)
    ]  # the log is compacted
    assert (await c.do(read_state(c))).range(b"") == items
    await c.crash(c.stores[0])
    assert (await c.do(read_stopped(c.server.connect(), c.clock)))[0].range(b"") == items


@on(1)
async def test_a_node_that_waits_for_the_next_era_prevents_a_copy(c):
    c.server.restart()
    with pytest.raises(ConfigError, match="stop the nodes first: n0"):
        await c.do(read_stopped(c.server.connect(), c.clock))


@on(1)
async def test_a_seal_outlasts_restarts_of_the_server_and_its_release_keeps_the_keys(c):
    item = await put(c, c.stores[0], b"kept")
    await c.crash(c.stores[0])
    c.server.restart()
    await c.do(seal(c.server.connect(), c.clock, "it was copied"))
    c.server.restart()
    machine, found = await c.do(read_stopped(c.server.connect(), c.clock))
    assert (machine.range(b""), found) == ([item], "it was copied")
    assert await c.do(release(c.server.connect(), c.clock, c.entropy))
    late = c.start("late")
    await c.until(late.session.valid)
    assert await c.do(late.range(b"")) == [item]
