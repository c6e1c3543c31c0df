"""Nodes without a data directory: several in one program, or the workers of a web application."""

import asyncio
import contextlib
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.discovery import Discovery, SharedFile
from quorate.members import warn_of_loopback
from tests.support import run

from .test_node import names, node


class Counter(quorate.Singleton[int]):
    def __init__(self) -> None:
        self.n = 0

    def take_over(self, state: int | None) -> None:
        self.n = state or 0

    def hand_over(self) -> int:
        return self.n

    def incr(self) -> int:
        self.n += 1
        return self.n


COUNTER = quorate.Name(Counter, "counter")


def worker(cluster: list[str], **more: Any) -> quorate.Node:
    return quorate.Node(
        "web@127.0.0.1",
        cookie="a cookie for tests",
        cluster=cluster,
        preset="local",
        exports=[Counter],
        **more,
    )


@pytest.mark.long
def test_workers_without_a_port_of_their_own_share_a_singleton(tmp_path: Path) -> None:
    async def main() -> None:
        (a,) = await names("a")
        async with node(a, [], tmp_path) as keeper, contextlib.AsyncExitStack() as stack:
            workers = [await stack.enter_async_context(worker([a])) for _ in range(3)]
            assert len({each.name for each in workers}) == 3
            for each in workers:
                await each.ready(timeout_s=30)
                assert each.health() == quorate.Health(live=True, ready=True)
            counts = [await (await each.singleton(COUNTER)).within(30).call(Counter.incr) for each in workers]
            assert counts == [1, 2, 3]
            owner = keeper.singletons.status_of("counter")
            assert owner is not None and owner.owner in {each.name for each in workers}
            (host,) = [each for each in workers if each.name == owner.owner]
            await host.drain(10)
            others = [each for each in workers if each is not host]
            assert await (await others[0].singleton(COUNTER)).within(30).call(Counter.incr) == 4

    run(main())


def test_nodes_hear_who_comes_changes_and_goes(tmp_path: Path) -> None:
    async def main() -> None:
        (a,) = await names("a")
        seen: asyncio.Queue[tuple[quorate.Member | None, quorate.Member | None]] = asyncio.Queue()
        async with node(a, [], tmp_path, tags={"gpu": "yes"}) as keeper:
            watch = keeper.monitor_members(lambda before, now: seen.put_nowait((before, now)))
            if not keeper.members():
                await seen.get()
            assert [(one.node, one.tags) for one in keeper.members()] == [(a, {"gpu": "yes"})]
            async with worker([a], roles=["web", "jobs"], zone="y", version="2.4", weight=0.5) as one:
                before, now = await seen.get()
                assert before is None and now is not None
                assert (now.node, now.weight) == (one.name, 0.5)
                assert (sorted(now.roles), now.zone, now.version) == (["jobs", "web"], "y", "2.4")
                await one.drain(5)
                before, now = await seen.get()
                assert before is not None and now is not None and now.draining and not before.draining
            before, now = await seen.get()
            assert before is not None and before.node == one.name and now is None
            watch.cancel()

    run(main())


@pytest.mark.parametrize(
    "tags", [{"zone": 1}, {1: "zone"}, {"k" * 300: ""}, {str(n): "" for n in range(100)}]
)
def test_tags_that_are_none_are_refused(tags: Any) -> None:
    with pytest.raises(quorate.ConfigError, match="tag"):
        quorate.Node("a@h:1", cookie="a cookie for tests", tags=tags)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"roles": "web"}, r"use roles=\['web'\]"),
        ({"roles": [1]}, "a role must be a str"),
        ({"roles": None}, "roles must be a list"),
        ({"tags": ["a"]}, "tags must be a dict"),
        ({"zone": "eu\udcff"}, "the zone must be a str of at most 255 printable"),
        ({"zone": None}, "the zone must be a str"),
        ({"version": 2.4}, "the version must be a str"),
        ({"role": "web"}, "role must be voter or member, not 'web'"),
        ({"role": "voter"}, "give it a data directory"),
        ({"role": "voter", "store": "memory", "data_dir": "unused"}, "cannot be a voter"),
        ({"role": "member", "cluster": ["b@h:1"], "data_dir": "unused"}, "without a data directory"),
        ({"role": "member"}, "needs a cluster to join"),
        ({"role": "member", "voters": ["a@h:1", "b@h:1", "c@h:1"]}, "cannot be in its own list"),
    ],
)
def test_roles_and_labels_that_make_no_sense_are_refused(arguments: dict[str, Any], message: str) -> None:
    with pytest.raises(quorate.ConfigError, match=message):
        quorate.Node("a@h:1", cookie="a cookie for tests", **arguments)


def test_a_member_says_that_it_waits_for_its_cluster() -> None:
    async def main() -> None:
        (a,) = await names("a")
        async with worker([a]) as one:
            health = one.health()
            assert health.live and not health.ready and f"no link to {a}" in health.why
            with pytest.raises(quorate.NoQuorum, match=r"no node of the cluster .* has replied yet"):
                await one.ready(timeout_s=0.2)

    run(main())


def test_a_node_that_finds_the_cluster_by_discovery_joins_it(tmp_path: Path) -> None:
    async def main() -> None:
        (a,) = await names("a")
        file = tmp_path / "nodes.txt"
        file.write_text(f"{a}\n")
        found: dict[str, Any] = {
            "discovery": SharedFile(file),
            "cookie": "a cookie for tests",
            "preset": "local",
            "exports": [Counter],
        }
        async with (
            node(a, [], tmp_path, exports=[Counter]) as keeper,
            quorate.Node("w@127.0.0.1", **found) as one,
        ):
            await one.ready(timeout_s=30)
            assert await (await keeper.singleton(COUNTER)).within(30).call(Counter.incr) == 1
            assert await (await one.singleton(COUNTER)).within(30).call(Counter.incr) == 2
        with pytest.raises(quorate.ConfigError, match="name the nodes that found"):
            quorate.Node(a, data_dir=tmp_path / "b", **found)

    run(main())


def test_a_node_that_waits_for_its_cluster_says_that_the_discovery_fails() -> None:
    class Broken(Discovery):
        async def peers(self) -> set[str]:
            raise OSError("the name server is asleep")

    async def main() -> None:
        one = quorate.Node("w@127.0.0.1", cookie="a cookie for tests", preset="local", discovery=Broken())
        async with one:
            with pytest.raises(quorate.NoQuorum, match="discovery failed: the name server is asleep"):
                await one.ready(timeout_s=0.2)

    run(main())


def test_a_node_cannot_join_one_that_keeps_its_store_in_memory(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        (a,) = await names("a")
        async with quorate.Node(a, cookie="a cookie for tests", preset="local"), worker([a]) as one:
            while not caplog.messages:
                await one.connect(a)
                await asyncio.sleep(0)
        assert f"{a} keeps its store in memory" in caplog.text

    run(main())


@pytest.mark.parametrize(
    ("name", "cluster", "warned"),
    [
        ("web@127.0.0.1", ["a@10.0.0.1:1", "b@10.0.0.2:1"], True),
        ("web@10.0.0.3", ["a@10.0.0.1:1"], False),
        ("web@127.0.0.1", ["a@127.0.0.1:1", "b@10.0.0.2:1"], False),
        ("web@127.0.0.1", [], False),
    ],
)
def test_a_member_that_other_machines_cannot_reach_is_a_warning(
    name: str, cluster: list[str], warned: bool, caplog: pytest.LogCaptureFixture
) -> None:
    warn_of_loopback(name, cluster)
    assert ("loopback" in caplog.text) == warned


def test_a_member_with_a_topology_is_told_that_its_contact_has_no_data_directory(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        (a,) = await names("a")
        alone = quorate.Node(a, cookie="a cookie for tests", preset="local")
        async with alone, worker([a], roles=["web"], topology="roles:web+jobs") as one:
            with pytest.raises(quorate.NotConnected):
                await one.connect(a)
        assert caplog.text.count(f"{a} keeps its store in memory") == 1
        assert "keeps trying" not in caplog.text

    run(main())


def test_a_client_with_a_role_reaches_members_that_link_by_role(tmp_path: Path) -> None:
    async def main() -> None:
        (a,) = await names("a")
        async with (
            node(a, [], tmp_path),
            worker([a], roles=["web"], topology="roles:web+console") as web,
            quorate.connect([a], cookie="a cookie for tests", preset="local", roles=["console"]) as client,
        ):
            await client.connect(web.name)
            assert web.name in client.nodes()

    run(main())
