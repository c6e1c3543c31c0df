"""Scripts and programs without an event loop that use a cluster."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import quorate
from tests.support import run

from .test_members import COUNTER, Counter
from .test_node import names, node


class Tally(quorate.GenServer):
    def __init__(self) -> None:
        self.total = 0

    def add(self, number: int) -> int:
        self.total += number
        return self.total


def test_a_client_uses_the_cluster_without_being_a_member(tmp_path: Path) -> None:
    async def main() -> None:
        (a,) = await names("a")
        async with node(a, [], tmp_path, exports=[Counter]) as keeper:
            async with quorate.connect([a], cookie="a cookie for tests", preset="local") as client:
                ref = await client.singleton(COUNTER)
                assert [await ref.within(30).call(Counter.incr) for _ in range(3)] == [1, 2, 3]
                assert [member.node for member in keeper.members()] == [a]
                assert [member.node for member in client.members()] == [a]
            async with quorate.connect([a], cookie="a cookie for tests", preset="local") as client:
                assert await (await client.singleton(COUNTER)).call(Counter.incr) == 4

    run(main())


def test_code_without_an_event_loop_calls_singletons_and_named_processes(tmp_path: Path) -> None:
    def work(cluster: list[str]) -> None:
        with quorate.connect(cluster, cookie="a cookie for tests", preset="local") as client:
            ref = client.singleton(COUNTER).within(30)
            assert ref.call(Counter.incr) == 1
            ref.cast(Counter.incr)
            assert ref.call(Counter.incr) == 3
            tally = client.whereis(quorate.Name(Tally, "tally"))
            assert tally is not None and tally.call(Tally.add, 5) == 5
            assert client.whereis(quorate.Name(Tally, "nobody")) is None
            assert len(client.run(client.node.registry.names())) == 1
            with pytest.raises(quorate.NoProcess):
                client.run(client.node.call("nobody", Tally.add, 1))

    async def main() -> None:
        (a,) = await names("a")
        async with node(a, [], tmp_path, exports=[Counter]) as keeper:
            await keeper.registry.register("tally", await keeper.start(Tally))
            await asyncio.to_thread(work, [a])

    run(main())


def test_code_without_an_event_loop_publishes_to_a_member_that_it_has_no_link_with(tmp_path: Path) -> None:
    news = quorate.Topic(str, "news")

    def work(cluster: list[str]) -> None:
        with quorate.connect(cluster, cookie="a cookie for tests", preset="local") as client:
            assert client.named(quorate.Name(Tally, "tally")).within(30).call(Tally.add, 5) == 5
            assert client.publish(news, "hello") == 1

    async def main() -> None:
        a, b = await names("a", "b")
        async with (
            node(a, [], tmp_path),
            quorate.Node(b, cookie="a cookie for tests", cluster=[a], preset="local") as member,
        ):
            await member.ready()
            await member.registry.register("tally", await member.start(Tally), on_lost="regain")
            async with member.groups.subscribe(news) as messages:
                await asyncio.to_thread(work, [a])
                assert await anext(messages) == "hello"

    run(main())


def test_a_cluster_that_does_not_answer_is_an_error_and_leaves_no_thread() -> None:
    async def main() -> None:
        (a,) = await names("a")
        connection = quorate.connect([a], cookie="a cookie for tests", preset="local", ready_s=0.2)
        with pytest.raises(quorate.NoQuorum):
            await asyncio.to_thread(connection.__enter__)
        assert connection._thread is not None and not connection._thread._thread.is_alive()
        with pytest.raises(quorate.ConfigError, match="list"):
            quorate.connect(a)

    run(main())


def test_a_forked_process_cannot_use_the_connection_and_leaves_it_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(cluster: list[str]) -> None:
        connection = quorate.connect(cluster, cookie="a cookie for tests", preset="local")
        with connection as client:
            ref = client.singleton(COUNTER).within(30)
            with monkeypatch.context() as child:
                child.setattr("quorate.client.os.getpid", lambda: 1)
                with pytest.raises(RuntimeError, match="after the fork"):
                    ref.call(Counter.incr)
                connection.__exit__(None, None, None)
            assert ref.call(Counter.incr) == 1

    async def main() -> None:
        (a,) = await names("a")
        async with node(a, [], tmp_path, exports=[Counter]):
            await asyncio.to_thread(work, [a])

    run(main())


def test_the_end_of_the_block_ends_the_calls_of_other_threads(tmp_path: Path) -> None:
    begun = threading.Event()

    async def forever() -> None:
        begun.set()
        await asyncio.Event().wait()

    def work(cluster: list[str]) -> None:
        with ThreadPoolExecutor() as others:
            with quorate.connect(cluster, cookie="a cookie for tests", preset="local") as client:
                call = others.submit(client.run, forever())
                begun.wait()
            with pytest.raises(RuntimeError, match="outcome is unknown"):
                call.result()
        with pytest.raises(RuntimeError, match="is closed, so nothing was sent"):
            client.singleton(COUNTER)

    async def main() -> None:
        (a,) = await names("a")
        async with node(a, [], tmp_path):
            await asyncio.to_thread(work, [a])

    run(main())
