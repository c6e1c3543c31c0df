"""`registry.drain` and `registry.count`."""

import asyncio

import pytest

from quorate import ClaimLost, ConfigError
from tests.registry.groups.support import Box, simulated
from tests.registry.names.test_exits import within
from tests.registry.names.test_operations import both_scopes


async def connect(node, scope, keys, on_lost="regain"):
    refs = [await node.start(Box) for _ in keys]
    for key, ref in zip(keys, refs, strict=True):
        await node.registry.register(key, ref, scope=scope, on_lost=on_lost, replace=True)
    return refs


def devices(numbers):
    return [f"device/{number}" for number in numbers]


@both_scopes
@simulated()
async def test_a_drain_ends_the_claims_under_its_prefix_at_its_rate(sim, scope):
    async def drain(node):
        refs = await connect(node, scope, devices(range(20)))
        await connect(node, scope, ["other"])
        down = asyncio.ensure_future(node.down(refs[0].pid))
        async with node.registry.lock("device/lock") as lock:
            draining = asyncio.ensure_future(node.registry.drain("device/", per_s=10))
            await asyncio.sleep(0.95)
            assert len(node.registry.claims()) == 12
            assert await draining == 20
            assert lock.valid()
        assert isinstance((await down).reason, ClaimLost)
        await asyncio.sleep(1)
        assert [claim.name for claim in node.registry.claims()] == ["other"]
        assert await node.registry.count("device/", scope=scope) == 0

    await within(sim, "n1", drain)


@both_scopes
@simulated()
async def test_a_node_keeps_its_share(sim, scope):
    await within(sim, "n1", lambda node: connect(node, scope, devices(range(16))))
    await within(sim, "n2", lambda node: connect(node, scope, devices(range(16, 18))))
    assert await within(sim, "n3", lambda node: node.registry.count("device/", scope=scope)) == 18
    assert await within(sim, "n2", lambda node: node.registry.drain("device/", among=3)) == 0
    assert await within(sim, "n1", lambda node: node.registry.drain("device/", among=3)) == 10


@simulated()
async def test_a_drain_ends_although_the_devices_come_back(sim):
    async def drain(node):
        async def come_back(lost):
            await connect(node, "strong", [lost.name], come_back)

        await connect(node, "strong", devices(range(10)), come_back)
        assert 10 <= await node.registry.drain("device/", per_s=10) <= 30

    await within(sim, "n1", drain)


@pytest.mark.parametrize("on_lost", ["regain", "pause"])
@simulated(grace_s=60)
async def test_a_node_that_is_cut_off_lets_its_devices_go(sim, on_lost):
    refs = await within(sim, "n1", lambda node: connect(node, "strong", devices(range(3)), on_lost))
    sim.isolate("n1")
    await sim.run_for(5)
    assert await within(sim, "n1", lambda node: node.registry.drain("device/")) == 3
    for ref in refs:
        await within(sim, "n1", lambda node, pid=ref.pid: node.down(pid))


@pytest.mark.parametrize("wrong", [{"per_s": 0}, {"per_s": "50"}, {"among": 0}, {"among": 2.5}])
@simulated(nodes=1)
async def test_a_wrong_argument_is_named(sim, wrong):
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        await within(sim, "n1", lambda node: node.registry.drain("device/", **wrong))
