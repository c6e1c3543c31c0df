"""Links with mutual TLS behave the same. A peer without a certificate does not even reach the handshake."""

import asyncio
import shutil
import ssl
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from quorate.cli.certs import issue
from quorate.core import TLS, ConfigError, LinkConfig, Runtime
from quorate.core.admin.client import AdminClient
from quorate.core.authentication.tls import checked_tls, misnamed
from quorate.core.host.real import RealClock, RealEntropy, RealNetwork, tls_context
from quorate.core.runtime.ports import ServerTLS
from quorate.core.runtime.safe_logger import RECORDS_LIMIT
from quorate.core.values.frames import Channel
from tests.core.links.support import (
    COOKIE,
    Knot,
    RawPeer,
    both_loops,
    names_of,
    raw_accept,
    raw_dial,
    raw_ident,
    raw_server,
    run_on,
    running,
    told_in_order,
    until,
)
from tests.faulty.network import FaultyNetwork

ANY = "*@127.0.0.1"


def made(folder: Path, name: str = ANY) -> TLS:
    return TLS(*issue(folder, [name])[0])


def unchecked(cert: Path, key: Path, ca: Path) -> TLS:
    """As the TLS of a peer whose certificate has expired since its start, or that does not check its own."""
    return TLS.from_contexts(*(tls_context(str(cert), str(key), str(ca), server=s) for s in (True, False)))


@pytest.fixture
def tls(tmp_path: Path) -> TLS:
    return made(tmp_path)


async def problems(left: Knot, right: Knot) -> tuple[str, str]:
    """Let two nodes dial each other, and return why that fails for each."""
    async with running(left, right):
        left.links.connect(right.name)
        right.links.connect(left.name)
        await until(lambda: bool(left.problem_with(right.name) and right.problem_with(left.name)))
        assert left.recorder.ups(right.name) == right.recorder.ups(left.name) == []
        return repr(left.problem_with(right.name)), repr(right.problem_with(left.name))


@both_loops
def test_links_and_clients_work_under_mutual_tls(loop: str, tls: TLS) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left = Knot(a, tls=tls)
        right = Knot(b, seeds=[a], tls=tls)
        async with running(left, right):
            await left.until_linked(b)
            await right.until_linked(a)
            right.links.send(a, Channel.SIGNALS, b"x" * 3_000_000)
            left.links.send(b, Channel.RAFT, b"y" * 100_000)
            await left.recorder.until_received(b, Channel.SIGNALS, 1)
            await right.recorder.until_received(a, Channel.RAFT, 1)
            assert left.recorder.received_by[b, Channel.SIGNALS] == [b"x" * 3_000_000]
            runtime = Runtime(network=RealNetwork(), clock=RealClock(), entropy=RealEntropy())
            async with AdminClient(runtime, a, COOKIE, tls=tls) as client:
                assert await client.request("x") == ["x", None]

    run_on(loop, main())


@pytest.mark.long
@both_loops
def test_a_cut_under_tls_heals_like_any_other(loop: str, tls: TLS) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        network = FaultyNetwork(RealNetwork())
        left = Knot(a, tls=tls)
        right = Knot(b, seeds=[a], tls=tls, network=network)
        async with running(left, right):
            await left.until_linked(b)
            network.isolate()
            await left.until_alone()
            await right.until_alone()
            network.heal()
            await left.until_linked(b)
            await right.until_linked(a)
            network.reset_all()
            await right.recorder.until(lambda: len(right.recorder.ups(a)) == 3)
            await left.until_linked(b)
            told_in_order(left.recorder)
            told_in_order(right.recorder)

    run_on(loop, main())


@both_loops
def test_both_sides_say_so_if_only_one_uses_tls(loop: str, tls: TLS) -> None:
    a, b = names_of("ab")
    secure, plain = run_on(loop, problems(Knot(a, tls=tls), Knot(b)))
    assert secure.startswith("TLSMismatch") and "does not use TLS" in secure
    assert plain.startswith("TLSMismatch") and "requires TLS" in plain


@both_loops
@pytest.mark.parametrize(
    ("ca", "days", "why"), [("other", 1, "unable to get local issuer"), (".", -1, "has expired")]
)
def test_an_invalid_certificate_is_refused_in_both_directions_and_at_the_start(
    loop: str, tmp_path: Path, tls: TLS, ca: str, days: int, why: str, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = names_of("ab")
    ((cert, key, _),) = issue(tmp_path / ca, [b], days=days)
    with pytest.raises(ConfigError, match=why):
        TLS(cert, key, tmp_path / "ca.pem")
    good, bad = run_on(
        loop, problems(Knot(a, tls=tls), Knot(b, tls=unchecked(cert, key, tmp_path / "ca.pem")))
    )
    assert good.startswith("TLSMismatch") and why in good
    assert "refused this side's certificate" in bad
    (logged,) = [message for message in caplog.messages if message.startswith(f"{a}: refused a peer")]
    assert why in logged


def test_a_peer_without_a_certificate_does_not_reach_the_handshake(tmp_path: Path, tls: TLS) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        nobody = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        nobody.check_hostname = False
        left, bare = Knot(a, tls=tls), Knot(b, seeds=[a], tls=TLS.from_contexts(nobody, nobody))
        async with running(left, bare):
            await until(lambda: left.refused("tls") > 0)
            assert left.links.counters.bytes_received == 0

    run_on("asyncio", main())


def test_contexts_that_do_not_require_a_certificate_are_refused() -> None:
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with pytest.raises(ConfigError, match="CERT_REQUIRED"):
        checked_tls((server, client))


def test_the_certificate_of_another_node_is_refused_in_both_directions(tmp_path: Path, tls: TLS) -> None:
    a, b = names_of("ab")
    good, bad = run_on("asyncio", problems(Knot(a, tls=tls), Knot(b, tls=made(tmp_path, "c@127.0.0.1"))))
    assert f"names c@127.0.0.1, not {b}" in good
    assert "its certificate does not name it" in bad


@pytest.mark.parametrize(
    ("uri", "named"),
    [
        ("quorate://web@10.0.0.7:9101", True),
        ("quorate://web@10.0.0.7", True),
        ("quorate://web@*", True),
        ("quorate://w*@10.0.*:9101", True),
        ("quorate://web@10.0.0.7:910", False),
        ("quorate://web@10.0.0", False),
        ("quorate://eb@10.0.0.7", False),
        ("quorate://w.b@10.0.0.7", False),
        ("quorate://w%2A@*", True),  # as a CA in Go writes it
        ("quorate://w%2a@10.0.%2A", True),
        ("quorate://x%2A@*", False),
        ("quorate://web%4010.0.0.7", False),
        ("quorate://*", False),
        ("web@10.0.0.7:9101", False),
    ],
)
def test_which_names_a_certificate_allows(uri: str, named: bool) -> None:
    assert (misnamed({"subjectAltName": [("URI", uri)]}, "web@10.0.0.7:9101") == "") is named


@both_loops
def test_silent_connections_neither_lock_a_peer_out_nor_keep_their_files(loop: str, tls: TLS) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = (
            Knot(a, tls=tls, config=LinkConfig(handshakes_limit=3, handshake_s=60.0)),
            Knot(b, seeds=[a], tls=tls),
        )
        async with running(left):
            silent = []
            for number in range(8):
                silent.append(await raw_dial(a))
                silent[-1].write(b"\x16\x03" * (number % 2))  # some stall within the TLS handshake
            await until(lambda: sum(stranger.over.is_set() for stranger in silent) == 5)
            assert [stranger.over.is_set() for stranger in silent] == [True] * 5 + [False] * 3
            assert left.refused("overloaded") == 5
            async with running(right):
                await left.until_linked(b)
        for stranger in silent:
            await stranger.until_over()

    run_on(loop, main())


def test_a_tls_handshake_that_stalls_is_closed(tls: TLS) -> None:
    async def main() -> None:
        (a,) = names_of("a")
        knot = Knot(a, tls=tls, config=LinkConfig(handshake_s=0.02))
        async with running(knot):
            stranger = await raw_dial(a)
            stranger.write(b"\x16\x03")
            await stranger.until_over()
            assert knot.refused("timeout") == 1

    run_on("asyncio", main())


def test_an_impostor_at_the_address_of_a_dead_peer_gets_no_byte_of_the_handshake(
    tmp_path: Path, tls: TLS
) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        impostor = made(tmp_path / "other")
        impostor.context(0.0, server=True).verify_mode = ssl.CERT_NONE
        knot, dead = Knot(b, seeds=[a], tls=tls), Knot(a, tls=impostor)
        async with running(dead, knot):
            await until(lambda: knot.problem_with(a) is not None)
            assert knot.links.counters.bytes_sent == 0

    run_on("asyncio", main())


def test_a_stranger_on_the_wire_reads_nothing_and_a_changed_byte_ends_the_link(tls: TLS) -> None:
    async def main() -> None:
        a, b, middle = names_of("abm")
        left, right = Knot(a, tls=tls), Knot(b, seeds=[middle.partition("@")[2]], tls=tls)
        seen, pipes = bytearray(), []

        async def carry(source: RawPeer, sink: RawPeer) -> None:
            while await source.until(1):
                if len(source.data) > 5000:
                    source.data[3000] ^= 1
                seen.extend(source.data)
                sink.write(bytes(source.data))
                source.data.clear()

        async with raw_server(middle) as accepted, running(left, right):
            onward = []
            for lane in range(2):
                await until(partial(lambda count: len(accepted) > count, lane))
                onward.append(await raw_dial(a))
                ends = accepted[lane], onward[lane]
                pipes += [asyncio.create_task(carry(*pair)) for pair in (ends, ends[::-1])]
            await right.until_linked(a)
            right.links.send(a, Channel.RAFT, b"balance=100")
            await left.recorder.until_received(b, Channel.RAFT, 1)
            right.links.send(a, Channel.RAFT, b"balance=100" * 1000)
            await left.recorder.until(lambda: bool(left.recorder.downs(b)))
            assert left.recorder.received_by[b, Channel.RAFT] == [b"balance=100"]
            assert b"balance" not in seen
            for pipe in pipes:
                pipe.cancel()
            await asyncio.wait(pipes)
            for end in (*onward, *accepted):
                await end.close()

    run_on("asyncio", main())


def test_a_running_node_takes_a_new_certificate_and_ca(tmp_path: Path, tls: TLS) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        renewed = made(tmp_path / "new")
        left, right = Knot(a, tls=tls), Knot(b, seeds=[a], tls=renewed)
        async with running(left, right):
            await until(lambda: right.problem_with(a) is not None)
            for source, target in zip(renewed.files, tls.files, strict=True):
                shutil.copy(source, target)
            await left.until_linked(b)

    run_on("asyncio", main())


@pytest.mark.parametrize(
    "damage", ["half a certificate", "half a key", "half a CA", "missing", "expired", "renamed"]
)
def test_invalid_files_keep_the_old_ones_and_are_logged_once(
    tmp_path: Path, tls: TLS, damage: str, caplog: pytest.LogCaptureFixture
) -> None:
    tls.use_for("a@127.0.0.1:1")
    old = tls.context(0.0, server=True)
    cert, key, ca = map(Path, tls.files)
    whole = {path: path.read_bytes() for path in (cert, key, ca)}
    if half := {"half a certificate": cert, "half a key": key, "half a CA": ca}.get(damage):
        half.write_bytes(whole[half][:100])
    elif damage == "missing":
        cert.unlink()
    elif damage == "expired":
        issue(tmp_path, [ANY], days=-1)
    else:
        for source, target in zip(issue(tmp_path, ["b@127.0.0.1"])[0], (cert, key), strict=False):
            shutil.copy(source, target)
    assert tls.context(1.0, server=True) is tls.context(2.0, server=True) is old
    assert caplog.text.count("the old ones stay in use") == 1
    for path, data in whole.items():
        path.write_bytes(data)
    assert tls.context(3.0, server=True) is not old


def client_hello(tls: TLS) -> bytes:
    sent = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        tls.context(0.0, server=False).wrap_bio(ssl.MemoryBIO(), sent).do_handshake()
    return sent.read()


@both_loops
@pytest.mark.parametrize("early_bytes", [0, 20])
def test_few_tls_handshakes_begin_in_one_turn_of_the_loop(loop: str, early_bytes: int, tls: TLS) -> None:
    async def main() -> None:
        hello, turn, begun = client_hello(tls), 0, Counter[int]()

        def context() -> ssl.SSLContext:
            begun[turn] += 1
            return tls.context(0.0, server=True)

        limits = ServerTLS(context, 100, 60.0, lambda reason, error: None)
        server = await RealNetwork().create_server(RawPeer, "127.0.0.1", 0, tls=limits)
        strangers = []
        for _ in range(12):
            strangers.append(await raw_dial(f"a@127.0.0.1:{server.port()}"))
            strangers[-1].write(hello[:early_bytes])
        early = begun.total()
        for stranger in strangers:
            stranger.write(hello[early_bytes:])
        while not all(stranger.data for stranger in strangers):
            turn += 1
            await asyncio.sleep(0)
        server.close()
        await server.wait_closed()
        for stranger in strangers:
            await stranger.close()
        assert early == 0 and max(begun.values()) <= 4

    run_on(loop, main())


@pytest.mark.parametrize("flood_is_silent", [True, False])
def test_a_flood_of_one_kind_of_connection_drops_none_of_the_other(flood_is_silent: bool, tls: TLS) -> None:
    async def main() -> None:
        (a,) = names_of("a")

        async def dial(silent: bool) -> RawPeer:
            stranger = await raw_dial(a)
            if not silent:
                stranger.write(client_hello(tls))
                await stranger.until(1)
            return stranger

        async with running(Knot(a, tls=tls, config=LinkConfig(handshakes_limit=4, handshake_s=60.0))):
            peer = await dial(not flood_is_silent)
            flood = [await dial(flood_is_silent) for _ in range(6)]
            await until(lambda: sum(one.over.is_set() for one in (peer, *flood)) == 3)
            assert not peer.over.is_set()
        for one in (peer, *flood):
            await one.close()

    run_on("asyncio", main())


@pytest.mark.long
def test_the_names_that_a_dialled_peer_claims_neither_forge_nor_flood_the_log(
    tls: TLS, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        (b,), accepted = names_of("b"), asyncio.Queue[RawPeer]()

        def accept() -> RawPeer:
            accepted.put_nowait(peer := RawPeer())
            return peer

        limits = ServerTLS(lambda: tls.context(0.0, server=True), 9, 60.0, lambda reason, error: None)
        server = await RealNetwork().create_server(accept, "127.0.0.1", 0, tls=limits)
        a = f"a@127.0.0.1:{server.port()}"
        knot = Knot(b, seeds=[a], tls=tls)
        async with running(knot):
            for number in range(RECORDS_LIMIT + 3):
                with pytest.raises(ConnectionError):
                    await raw_accept(await accepted.get(), raw_ident(f"x{number}\nforged"))
                knot.links.connect(a)  # ends the backoff
            server.close()
        await server.wait_closed()
        while not accepted.empty():
            await accepted.get_nowait().close()

    run_on("asyncio", main())
    assert "\nforged" not in caplog.text
    assert caplog.text.count("invalid node name") == 1 + RECORDS_LIMIT


@pytest.mark.parametrize(
    ("pattern", "allowed", "refused"),
    [
        ("10.0.0.*", "10.0.0.7", "10.0.0.evil.example"),
        ("10.0.*.*", "10.0.0.7", "10.0.evil.example"),
        ("web-*", "web-1", "web-1.evil.example"),
        ("*.example.org", "a.example.org", "a.b.example.org"),
    ],
)
def test_a_wildcard_within_a_host_allows_no_other_domain(pattern: str, allowed: str, refused: str) -> None:
    certificate = {"subjectAltName": [("URI", f"quorate://web@{pattern}")]}
    assert not misnamed(certificate, f"web@{allowed}:1")
    assert misnamed(certificate, f"web@{refused}:1")
