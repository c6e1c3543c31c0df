"""The node that programs use, on real sockets and disks: invalid settings, and restarts."""

import asyncio
import contextlib
import os
import shutil
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.consensus import MESSAGE_LIMIT_BYTES, Put
from quorate.core import AdminClient, LinkConfig
from quorate.core.host.real import RealEntropy, RealNetwork, real_runtime
from quorate.presets import Preset, times_of
from tests.ports import free_ports
from tests.support import run


async def names(*apps: str) -> list[str]:
    ports = await free_ports(RealNetwork(), RealEntropy(), len(apps))
    return [f"{app}@127.0.0.1:{port}" for app, port in zip(apps, ports, strict=True)]


def node(name: str, voters: Sequence[str] | int, folder: Path, **more: object) -> quorate.Node:
    return quorate.Node(
        name,
        cookie="a cookie for tests",
        voters=voters,
        data_dir=folder / name.split("@")[0],
        **{"preset": "local", **more},  # type: ignore[arg-type]
    )


async def leader_of(nodes: Sequence[quorate.Node]) -> str:
    """Wait until all nodes know the same leader."""
    while True:
        leaders = {each.store.status().leader for each in nodes}
        leader = leaders.pop()
        if leader is not None and not leaders:
            return leader
        await asyncio.sleep(0.01)


@pytest.mark.long
def test_a_cluster_of_one_grows_to_three_voters_and_more_nodes(tmp_path: Path) -> None:
    async def main() -> None:
        a, *others = await names("a", "b", "c", "d")
        async with node(a, 1, tmp_path) as one:
            await one.ready()
        async with node(a, 3, tmp_path) as one:
            await one.ready()
            claim = await one.registry.register("first", await one.start(Counter))
            async with contextlib.AsyncExitStack() as stack:
                nodes = [await stack.enter_async_context(node(x, 3, tmp_path, cluster=[a])) for x in others]
                for each in nodes:
                    await each.ready(timeout_s=30)
                    assert (found := await each.registry.whereis("first")) is not None
                    assert found.pid == claim.pid
                while len(one.store.status().voters) < 3:  # noqa: ASYNC110 -- there is no event for it
                    await asyncio.sleep(0.01)

    run(main())


@pytest.mark.long
def test_a_majority_finds_itself_without_the_node_through_which_it_has_joined(tmp_path: Path) -> None:
    async def main() -> None:
        a, b, c = await names("a", "b", "c")
        async with contextlib.AsyncExitStack() as stack:
            nodes = [await stack.enter_async_context(node(x, 3, tmp_path, cluster=[a])) for x in (a, b, c)]
            for each in nodes:
                await each.ready(timeout_s=30)
            while len(nodes[0].store.status().voters) < 3:  # noqa: ASYNC110 -- there is no event for it
                await asyncio.sleep(0.01)
        async with node(b, 3, tmp_path, cluster=[a]) as two, node(c, 3, tmp_path, cluster=[a]) as three:
            await two.ready(timeout_s=30)
            await three.ready(timeout_s=30)

    run(main())


def test_another_preset_is_noticed(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        a, b = await names("a", "b")
        async with node(a, [], tmp_path) as one, node(b, [], tmp_path, cluster=[a], preset="lan"):
            await one.connect(b)
        assert f"{b} has another preset" in caplog.text

    run(main())


@pytest.mark.long
def test_nodes_of_two_clusters_do_not_link(tmp_path: Path) -> None:
    async def main() -> None:
        a, b = await names("a", "b")
        async with node(a, [], tmp_path) as one, node(b, [], tmp_path) as two:
            await one.ready()
            await two.ready()
            with pytest.raises(quorate.LinkError, match=f"{b.partition('@')[2]} belongs to another cluster"):
                await one.connect(b)
            assert one.nodes() == two.nodes() == []

    run(main())


def test_a_file_as_data_directory_is_named(tmp_path: Path) -> None:
    async def main() -> None:
        (a,) = await names("a")
        (tmp_path / "a").write_text("")
        with pytest.raises(quorate.DataDirError, match="/a is a file, not a directory"):
            await node(a, [a], tmp_path).open()

    run(main())


def test_a_node_that_is_not_open_cannot_be_waited_for() -> None:
    with pytest.raises(RuntimeError, match="is not open"):
        run(quorate.Node("a@127.0.0.1:1", cookie="a cookie for tests").failed())


def test_a_voter_without_a_data_directory_is_refused_at_once() -> None:
    with pytest.raises(quorate.ConfigError, match=r"with data_dir= .*--data-dir"):
        quorate.Node("a@127.0.0.1:1", cookie="a cookie for tests", voters=["a@127.0.0.1:1", "b@127.0.0.1:2"])


@pytest.mark.parametrize("what", ["voters", "cluster", "seeds"])
def test_nodes_in_one_string_are_refused_with_the_list_to_use(what: str) -> None:
    with pytest.raises(quorate.ConfigError, match=rf"use {what}=\['a@h:1', 'b@h:2'\]"):
        quorate.Node("a@h:1", cookie="a cookie for tests", **{what: "a@h:1, b@h:2"})  # type: ignore[arg-type]


def test_a_node_listens_at_another_host_than_that_of_its_name() -> None:
    async def main() -> None:
        port = (await names("a"))[0].rpartition(":")[2]
        name = f"a@localhost.invalid:{port}"
        async with (
            quorate.Node(name, cookie="a cookie for tests", listen_host="127.0.0.1", preset="local"),
            AdminClient(real_runtime(), f"127.0.0.1:{port}", b"a cookie for tests") as client,
        ):
            status: Any = await client.request("status")
            assert status["name"] == name

    run(main())


@pytest.mark.parametrize(
    ("voters", "message"),
    [
        (4, "must be 1, 3, 5 or 7"),
        (["a@127.0.0.1:1", "a@127.0.0.1:1"], "duplicate"),
        (["a@127.0.0.1:1", "b"], "b"),
    ],
)
def test_voters_that_make_no_sense_are_refused(voters: list[str] | int, message: str, tmp_path: Path) -> None:
    with pytest.raises(quorate.ConfigError, match=message):
        quorate.Node("a@127.0.0.1:1", cookie="a cookie for tests", voters=voters, data_dir=tmp_path)


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        ({"cookie": 5}, "cookie must be a str or bytes"),
        ({"cookie_file": "cookie"}, "either cookie or cookie_file"),
        ({"cluster": ["127.0.0.1:2"], "data_dir": "unused"}, "write app@127.0.0.1:2"),
        ({"cluster": ["db"]}, "has no port"),
        ({"data_dir": 5}, "data_dir must be a path, not 5"),
        ({"exports": quorate.Singleton}, r"use exports=\[Singleton\]"),
    ],
)
def test_arguments_of_the_wrong_type_are_refused_in_words(wrong: dict[str, Any], message: str) -> None:
    with pytest.raises(quorate.ConfigError, match=message):
        quorate.Node("a@127.0.0.1:1", **{"cookie": "a cookie for tests", **wrong})


@pytest.mark.parametrize("weight", [-1.0, 500.0, float("nan")])
def test_a_weight_that_no_ring_takes_is_refused(weight: float) -> None:
    with pytest.raises(quorate.ConfigError, match="weight must be from 0 to 409"):
        quorate.Node("a@127.0.0.1:1", cookie="a cookie for tests", weight=weight)


async def nothing(self: quorate.Process) -> None:
    """Exit."""


def test_a_second_open_changes_nothing() -> None:
    async def main() -> None:
        (name,) = await names("a")
        async with quorate.Node(name, cookie="a cookie for tests") as node:
            with pytest.raises(RuntimeError, match="was opened before; nothing was changed"):
                await node.open()
            assert await node.down(node.spawn(nothing)) is not None

    asyncio.run(main())


def test_a_frame_limit_that_is_too_small_for_the_store_is_refused(tmp_path: Path) -> None:
    """Otherwise, a larger write would never reach the other voters, and would block all later ones."""

    def made(limit_bytes: int) -> quorate.Node:
        links = LinkConfig(control_frame_limit_bytes=limit_bytes)
        voters = ["a@127.0.0.1:1", "b@127.0.0.1:2"]
        return quorate.Node(
            voters[0], cookie="a cookie for tests", voters=voters, data_dir=tmp_path, links=links
        )

    with pytest.raises(quorate.ConfigError, match=f"set it to {MESSAGE_LIMIT_BYTES} or more"):
        made(MESSAGE_LIMIT_BYTES - 1)
    made(MESSAGE_LIMIT_BYTES)


@pytest.mark.parametrize("preset", Preset)
def test_a_peer_that_is_back_is_dialled_long_before_a_session_ends(preset: Preset) -> None:
    times = times_of(preset)
    assert 0 < times.links.backoff_max_s <= times.timing.session_ttl_s / 3


def test_an_unknown_preset_is_refused() -> None:
    with pytest.raises(quorate.ConfigError, match="use local, lan or wan"):
        quorate.Node("a@127.0.0.1:1", cookie="a cookie for tests", preset="fast")


def test_a_port_in_use_leaves_the_data_directory_free(tmp_path: Path) -> None:
    async def main() -> None:
        a, b = await names("a", "b")
        async with node(a, [a], tmp_path):
            with pytest.raises(quorate.DataDirInUse):
                await node(a, [a], tmp_path).open()
            with pytest.raises(quorate.LinkError, match="the port is in use"):
                await node(a, [a], tmp_path / "other").open()
        async with quorate.Node(b, cookie="a cookie for tests", data_dir=tmp_path / "other" / "a") as another:
            assert await another.store.get(b"k") is None

    run(main())


class Counter(quorate.Singleton[int]):
    def __init__(self) -> None:
        self.n = 0

    def take_over(self, state: int | None) -> None:
        self.n = state or 0

    def hand_over(self) -> int:
        return self.n

    async def incr(self) -> int:
        self.n += 1
        await self.checkpoint(self.n)
        return self.n


@pytest.mark.parametrize("listed", [True, False])
def test_a_node_alone_keeps_names_and_checkpoints_over_a_restart(listed: bool, tmp_path: Path) -> None:
    """This holds even if it has only a data directory, and no list of voters."""

    async def main() -> None:
        (a,) = await names("a")
        name = quorate.Name(Counter, "counter")
        for expected in (1, 2, 3):
            async with node(a, [a] if listed else [], tmp_path, exports=[Counter]) as one:
                assert await (await one.singleton(name)).call(Counter.incr) == expected

    run(main())


def test_a_node_with_a_new_data_directory_votes_again_and_repeats_no_creation(tmp_path: Path) -> None:
    """The creation is part of every pid, and distinguishes a node's connections from those of an earlier run."""

    async def main() -> None:
        voters = await names("a", "b", "c")
        a, b, c = (node(name, voters, tmp_path) for name in voters)
        async with a, b:
            async with c:
                await leader_of([a, b, c])
                await a.store.txn([], [Put(b"k", b"v")])
            shutil.rmtree(tmp_path / "c")
            async with node(voters[2], voters, tmp_path) as again:
                assert again.lowlevel.creation > c.lowlevel.creation
                while again.store.status().role == "learner":  # noqa: ASYNC110 -- there is no event for it
                    await asyncio.sleep(0.01)
                found = await again.store.get(b"k")
                assert found is not None and found.value == b"v"

    run(main())


def test_a_command_line_client_is_told_where_a_name_is(tmp_path: Path) -> None:
    async def main() -> None:
        (a,) = await names("a")
        async with quorate.Node(a, cookie="a cookie for tests", store="memory", exports=[Counter]) as one:
            ref = await one.start(Counter)
            claim = await one.registry.register(
                "jobs/daily", ref, metadata={"zone": ("eu", 1), "of": ref.pid}
            )
            await (await one.singleton(quorate.Name(Counter, "counter"))).call(Counter.incr)
            async with AdminClient(real_runtime(), a, b"a cookie for tests") as client:
                found: Any = await client.request("whereis", "jobs/daily")
                metadata = {"zone": ["eu", 1], "of": repr(ref.pid)}
                where = {"pid": str(ref.pid), "node": a, "fence": claim.fence, "metadata": metadata}
                origin = {"hostname": socket.gethostname(), "process_id": os.getpid(), "lock": False}
                queue = {"waiting": 0, "waiters": []}
                assert found.pop("age_s") >= 0
                assert found == {"name": "jobs/daily", "listed": "jobs/daily", **where, **origin, **queue}
                listed: Any = await client.request("names", ["", b""])
                assert [(entry["name"], entry["kind"]) for entry in listed["names"]] == [
                    ("counter", one.exports.name_of(Counter)),
                    ("jobs/daily", None),
                ]
                assert listed["names"][1] == {
                    "name": "jobs/daily",
                    "listed": "jobs/daily",
                    "kind": None,
                    **where,
                }
                singleton: Any = await client.request("whereis", "counter")
                assert (singleton["owner"], singleton["phase"]) == (a, "running")
                assert await client.request("whereis", "nobody") is None
                status: Any = await client.request("status")
                assert status["store"]["engine"] == "memory"

    run(main())


def test_a_command_line_client_finds_processes_by_names_of_the_cluster(tmp_path: Path) -> None:
    async def main() -> None:
        a, b = await names("a", "b")
        async with (
            node(a, [a, b], tmp_path, exports=[Counter]) as one,
            node(b, [a, b], tmp_path) as two,
            AdminClient(real_runtime(), a, b"a cookie for tests") as at_a,
            AdminClient(real_runtime(), b, b"a cookie for tests") as at_b,
        ):
            ref = await one.start(Counter)
            await one.registry.register("jobs/daily", ref)
            assert await two.registry.whereis("jobs/daily") is not None
            counter = await two.singleton(quorate.Name(Counter, "counter"))
            await counter.call(Counter.incr)
            found: Any = await at_a.request("process", ["jobs/daily", False])
            assert found["pid"] == str(ref.pid)
            found = await at_a.request("process", ["counter", True])
            assert found["state_of_server"]["n"] == "<int>"
            for name in ("jobs/daily", "counter"):
                assert await at_b.request("process", [name, False]) == {"elsewhere": a}
            with pytest.raises(quorate.RemoteError, match="has no process with the name 'nobody'"):
                await at_b.request("process", ["nobody", False])

    run(main())


def test_a_command_line_client_can_pin_and_unpin_a_singleton_and_drain_a_node_of_a_program(
    tmp_path: Path,
) -> None:
    async def main() -> None:
        (a,) = await names("a")
        async with quorate.Node(a, cookie="a cookie for tests", store="memory", exports=[Counter]) as one:
            await (await one.singleton(quorate.Name(Counter, "counter"))).call(Counter.incr)

            def pin() -> str | None:
                known = one.singletons.status_of("counter")
                assert known is not None
                return known.pin

            async with AdminClient(real_runtime(), a, b"a cookie for tests") as client:
                await client.request("move", ["counter", a])
                assert pin() == a
                with pytest.raises(quorate.RemoteError, match="there is no node 'z@"):
                    await client.request("move", ["counter", "z@127.0.0.1:1"])
                await client.request("move", ["counter", None])
                assert pin() is None
                assert await client.request("cordon", True) == a and one.singletons.cordoned
                await client.request("change_singleton", ["pause", "counter"])
                await client.request("change_singleton", ["resume", "counter"])
                with pytest.raises(quorate.RemoteError, match="there is no singleton 'nobody'"):
                    await client.request("change_singleton", ["remove", "nobody"])
                drained = await client.request("drain", 0.0)
                assert drained == {"handed_over": 0, "left": ["counter"], "ends": False}
                await one.singleton(quorate.Name(Counter, "another"))
                shown = one.status(limit=1)
                assert [each["name"] for each in shown["singletons"]] == ["another"]
                assert shown["more_singletons"] == 1

    run(main())


@pytest.mark.parametrize("source", ["variable", "file", "home"])
def test_a_node_without_a_cookie_reads_it_as_the_command_does(source, tmp_path, monkeypatch):
    file = tmp_path / (".quorate.cookie" if source == "home" else "secret")
    file.write_text("a cookie for tests\n")
    file.chmod(0o600)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv(
        "QUORATE_COOKIE", "a cookie for tests" if source == "variable" else "that of another cluster"
    )
    if source == "home":
        monkeypatch.delenv("QUORATE_COOKIE")

    async def main():
        async with (
            quorate.Node("a@127.0.0.1", cookie_file=file if source == "file" else None) as one,
            AdminClient(real_runtime(None), one.name, "a cookie for tests") as client,
        ):
            assert client.node == one.name

    run(main())


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_a_member_and_a_client_find_their_cluster_by_an_address(host, tmp_path):
    async def main():
        (a,) = await names("a")
        at = [f"{host}:{a.rpartition(':')[2]}"]
        async with node(a, [], tmp_path) as voter:
            await voter.ready()
            claim = await voter.registry.register("first", await voter.start(Counter))
            async with (
                quorate.Node(
                    "b@127.0.0.1", cookie="a cookie for tests", cluster=at, preset="local"
                ) as member,
                quorate.connect(at, cookie="a cookie for tests", preset="local") as client,
            ):
                await member.ready()
                for each in (member, client):
                    assert (await each.registry.whereis("first")).pid == claim.pid
            with pytest.raises(quorate.CookieMismatch):
                async with quorate.connect(at, cookie="that of another cluster", preset="local"):
                    pass

    run(main())


def test_a_member_names_the_address_that_it_cannot_reach():
    async def main():
        at = (await names("a"))[0].partition("@")[2]
        async with quorate.Node("b@127.0.0.1", cookie="a cookie for tests", cluster=[at]) as member:
            with pytest.raises(quorate.NoQuorum, match=f"no link to {at}"):
                await member.ready(timeout_s=0.1)

    run(main())
