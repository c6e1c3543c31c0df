"""A connection is encrypted with the cookie, unless both ends see that it stays on one machine."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace

from quorate.core import LinkConfig, NodeName, Runtime
from quorate.core.admin.client import AdminClient
from quorate.core.host.early_reads import readers_of
from quorate.core.host.real import RealClock, RealEntropy, RealNetwork
from quorate.core.values.frames import Channel

from .support import COOKIE, Knot, both_loops, free_port, names_of, run_on, running, until

SECRET = b"correct horse battery staple"
CONFIG = replace(LinkConfig.local(), heartbeat_timeout_s=20, handshake_s=20, stall_s=20)


class Proxy(RealNetwork):
    """Leads all dials through a port that records the bytes of both directions."""

    def __init__(self, to: str) -> None:
        self.seen = bytearray()
        self.damages = False  # the next piece
        self.port = free_port()
        self._to = NodeName.parse(to)
        self.tasks = set()

    async def create_connection(self, factory, host, port, **options):
        return await super().create_connection(factory, "127.0.0.1", self.port, **options)

    async def carry(self, reader, writer):
        self.tasks.add(asyncio.current_task())
        with closing(writer), suppress(OSError):
            from_node, to_node = await asyncio.open_connection(self._to.host, self._to.port)
            await asyncio.gather(self._copy(reader, to_node), self._copy(from_node, writer))

    async def _copy(self, reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(2**16):
                self.seen += data
                if self.damages:
                    self.damages, data = False, data[:-1] + bytes([data[-1] ^ 1])
                writer.write(data)


@asynccontextmanager
async def behind_a_proxy() -> AsyncIterator[tuple[Knot, Knot, Proxy]]:
    a, b = names_of("ab")
    proxy = Proxy(a)
    left = Knot(a, config=CONFIG, on_demand=True)
    right = Knot(b, config=CONFIG, on_demand=True, seeds=[a], network=proxy)
    with closing(await asyncio.start_server(proxy.carry, "127.0.0.1", proxy.port)):
        async with running(left, right):
            yield left, right, proxy
    await asyncio.gather(*proxy.tasks)


async def linked(left: Knot, right: Knot) -> None:
    await left.until_linked(right.name)
    await right.until_linked(left.name)


@both_loops
def test_a_proxy_reads_nothing_of_links_and_clients_although_both_ends_see_loopback(loop: str) -> None:
    async def main() -> None:
        async with behind_a_proxy() as (left, right, proxy):
            await linked(left, right)
            for sender, receiver in ((left, right), (right, left)):
                for channel in (Channel.SIGNALS, Channel.RAFT):
                    payloads = [SECRET, SECRET * 50_000]
                    for payload in payloads:
                        assert sender.links.send(receiver.name, channel, payload)
                    await receiver.recorder.until_received(sender.name, channel, 2)
                    assert receiver.recorder.received_by[sender.name, channel] == payloads
            async with AdminClient(Runtime(proxy, RealClock(), RealEntropy()), left.name, COOKIE) as client:
                assert await client.request("echo", SECRET) == ["echo", SECRET]
        assert len(proxy.seen) > 4 * 50_000 * len(SECRET)
        for text in (SECRET, left.name.encode(), right.name.encode()):
            assert text not in proxy.seen

    run_on(loop, main())


@both_loops
def test_a_changed_bit_ends_the_link_and_the_next_link_works(loop: str) -> None:
    async def main() -> None:
        async with behind_a_proxy() as (left, right, proxy):
            await linked(left, right)
            proxy.damages = True
            right.links.send(left.name, Channel.RAFT, SECRET)
            await until(lambda: len(left.recorder.ups(right.name)) == len(right.recorder.ups(left.name)) == 2)
            reasons = [down[-1] for down in left.recorder.downs(right.name) + right.recorder.downs(left.name)]
            assert any("BAD_RECORD_MAC" in reason or "SSL" in reason for reason in reasons), reasons
            assert set(left.recorder.received_by.get((right.name, Channel.RAFT), ())) <= {SECRET}

    run_on(loop, main())


@both_loops
def test_a_busy_node_reads_an_encrypted_link_before_its_loop_does(loop: str) -> None:
    async def main() -> None:
        async with behind_a_proxy() as (left, right, _):
            await linked(left, right)
            readers = readers_of(asyncio.get_running_loop(), left.links.flush_control([right.name]))
            assert len(readers) == 1

    run_on(loop, main())


@both_loops
def test_a_link_within_one_machine_does_not_pay_for_encryption(loop: str, monkeypatch) -> None:
    monkeypatch.delattr(ssl, "MemoryBIO")

    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, seeds=[a])
        async with running(left, right):
            await linked(left, right)

    run_on(loop, main())


def test_a_python_that_cannot_encrypt_says_so_and_sends_no_clear_text(monkeypatch) -> None:
    monkeypatch.setattr(ssl, "HAS_PSK_TLS13", False)

    async def main() -> None:
        async with behind_a_proxy() as (left, right, proxy):
            await until(lambda: right.problem_with(left.name) is not None)
            assert "built with OpenSSL" in str(right.problem_with(left.name))
            assert left.refused("no_encryption") and left.name.encode() not in proxy.seen

    run_on("asyncio", main())
