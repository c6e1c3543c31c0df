"""Nodes that only a peer has named: a node does not trust that they exist."""

import asyncio
import logging
import ssl
from collections.abc import Callable

import pytest

from quorate.core import Channel, DecodeError, LinkConfig, pack
from quorate.core.host.real import RealNetwork
from quorate.core.links import dialer, peer_table
from quorate.core.links.dialer import MENTIONED_LIMIT, NAMES_LIMIT
from quorate.core.runtime.safe_logger import RECORDS_LIMIT
from quorate.core.values.frames import Internal, encode_frame
from tests.core.links.support import Knot, names_of, raw_ident, raw_link, run_on, running, until
from tests.support import ManualClock, turns

INVENTED = [f"x@10.0.{number // 250}.{number % 250 + 1}:9000" for number in range(1000)]


class Void(RealNetwork):
    """A network in which the hosts 10.0.x.y accept connections, and never answer."""

    def __init__(self) -> None:
        self.dialled: list[str] = []
        self.waiting = 0

    async def create_connection(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        ssl_context: ssl.SSLContext | None = None,
    ) -> asyncio.Transport:
        if not host.startswith("10.0."):
            return await super().create_connection(factory, host, port, ssl_context=ssl_context)
        self.dialled.append(f"x@{host}:{port}")
        self.waiting += 1
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            self.waiting -= 1
        raise AssertionError("nothing ever answers")


@pytest.mark.long
def test_few_nodes_that_only_a_peer_has_named_are_dialled_at_the_same_time() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        network, clock = Void(), ManualClock()
        knot = Knot(b, network=network, clock=clock)
        async with running(knot):
            link = await raw_link(b, raw_ident(a))
            await knot.until_linked(a)
            for start in range(0, len(INVENTED), 256):
                link.control.write(encode_frame(Internal.NAMES, pack(INVENTED[start : start + 256])))
            await until(lambda: network.waiting >= MENTIONED_LIMIT)
            await turns(20)
            assert network.dialled == INVENTED[:MENTIONED_LIMIT]

            link_of_one = await raw_link(b, raw_ident(INVENTED[-3]))
            await knot.until_linked(INVENTED[-3])
            await turns(20)
            assert INVENTED[-3] not in network.dialled

            for at, ask in ((-1, knot.links.connect), (-2, knot.links.reach)):
                ask(INVENTED[at])
                await until(lambda at=at: INVENTED[at] in network.dialled)  # type: ignore[misc]  # bound
            await turns(20)
            assert network.waiting == MENTIONED_LIMIT + 2

            while len(set(network.dialled)) < len(INVENTED):  # each has its turn
                clock.advance(0.5)
                await turns(20)
                assert network.waiting <= MENTIONED_LIMIT + 3
            await link_of_one.close()
            await link.close()

    run_on("asyncio", main())


@pytest.mark.long
def test_invented_names_leave_room_for_a_node_that_signals_wait_for() -> None:
    async def main() -> None:
        a, b, c = names_of("abc")
        network = Void()
        knot = Knot(b, network=network, clock=ManualClock())
        async with running(knot):
            link = await raw_link(b, raw_ident(a))
            await knot.until_linked(a)
            invented = [f"x@10.0.0.1:{port}" for port in range(1, NAMES_LIMIT + 100)]
            for start in range(0, len(invented), 256):
                link.control.write(encode_frame(Internal.NAMES, pack(invented[start : start + 256])))
            link.control.write(encode_frame(Channel.RAFT, b"that was all"))
            await knot.recorder.until_received(a, Channel.RAFT, 1)
            assert len(knot.links._dialing) == NAMES_LIMIT
            assert knot.links.reach(c) is not None
            await link.close()

    run_on("asyncio", main())


@pytest.mark.parametrize("on_demand", [False, True])
def test_little_is_kept_of_a_peer_that_comes_under_ever_new_names(
    on_demand: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dialer, "NAMES_LIMIT", 5)
    monkeypatch.setattr(peer_table, "LOST_LIMIT", 5)

    async def main() -> None:
        (b,), clock = names_of("b"), ManualClock()
        knot = Knot(b, network=Void(), clock=clock, config=LinkConfig(forget_s=20.0))
        async with running(knot):
            for name in INVENTED[:12]:
                link = await raw_link(b, raw_ident(name, on_demand=on_demand))
                await knot.until_linked(name)
                await link.close()
                await knot.until_alone()
            assert len(knot.links._dialing) == (0 if on_demand else 5)
            assert [name for name in INVENTED if knot.links._peers.lost(name)] == INVENTED[7:12]
            for _ in range(60):
                clock.advance(1.0)
                await turns(10)
            assert len(knot.links._dialing) == 0

    run_on("asyncio", main())


def test_invalid_names_are_logged_once_for_each_message(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        knot = Knot(b)
        async with running(knot):
            link = await raw_link(b, raw_ident(a))
            await knot.until_linked(a)
            link.control.write(encode_frame(Internal.NAMES, pack(["no name", 5, *["x@"] * 254])))
            await until(lambda: caplog.records != [])
            await link.close()

    with caplog.at_level(logging.WARNING, "quorate.links"):
        run_on("asyncio", main())
    assert len(caplog.records) == 1
    assert "invalid node names (255)" in caplog.text and "'no name'" in caplog.text


@pytest.mark.parametrize("error", [None, DecodeError, KeyError], ids=["fragment", "message", "handler"])
def test_few_records_are_logged_about_invalid_data_even_over_ever_new_links(
    error: type[Exception] | None, caplog: pytest.LogCaptureFixture
) -> None:
    def handle(*_: object) -> None:
        assert error is not None
        raise error("invalid")

    async def main() -> None:
        (b,) = names_of("b")
        knot = Knot(b)
        knot.recorder.on_received = handle
        async with running(knot):
            for name in INVENTED[: RECORDS_LIMIT + 2]:
                link = await raw_link(b, raw_ident(name, on_demand=True))
                link.signals.write(encode_frame(Channel.SIGNALS if error else Internal.FRAGMENT, b"x"))
                link.signals.write(encode_frame(Channel.RAFT, b"on the wrong lane"))
                await link.signals.until_over()
                await link.close()

    run_on("asyncio", main())
    assert sum(record.levelno == logging.ERROR for record in caplog.records) == RECORDS_LIMIT


@pytest.mark.parametrize("names", [INVENTED[:1] * 257, [INVENTED[0], "x" * 70_000]], ids=["many", "large"])
def test_a_list_of_names_that_no_node_would_send_is_ignored(
    names: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        knot = Knot(b, network=Void())
        async with running(knot):
            link = await raw_link(b, raw_ident(a))
            link.control.write(encode_frame(Internal.NAMES, pack(names)))
            link.control.write(encode_frame(Channel.RAFT, b"that was all"))
            await knot.recorder.until_received(a, Channel.RAFT, 1)
            await link.close()

    run_on("asyncio", main())
    assert "invalid list of nodes" in caplog.text


def test_a_slow_list_of_names_ends_the_turn_of_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        (a, b), clock, order = names_of("ab"), ManualClock(), list[str]()

        def link_names(*_: object) -> None:
            order.append("names")
            clock.advance(0.1)
            asyncio.get_running_loop().call_soon(order.append, "turn")

        knot = Knot(b, network=Void(), clock=clock)
        monkeypatch.setattr(knot.links, "link_names", link_names)
        async with running(knot):
            link = await raw_link(b, raw_ident(a))
            link.control.write(encode_frame(Internal.NAMES, pack([])) * 2)
            await until(lambda: len(order) == 4)
            await link.close()
        assert order == ["names", "turn"] * 2

    run_on("asyncio", main())
