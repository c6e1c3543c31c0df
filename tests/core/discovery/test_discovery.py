"""Discovery against real servers of each kind on this machine, with good, wrong, empty, slow and no answers."""

import asyncio
import json
import ssl
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address
from pathlib import Path
from typing import Any, cast

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from dns.asyncresolver import Resolver

from quorate.core import ConfigError
from quorate.discovery import Discovery, Dns, DnsService, Kubernetes, Multicast, SharedFile, Static, parse
from tests.core.links.support import Knot, free_port, running
from tests.support import ManualClock, run


def peers_of(discovery: Discovery) -> set[str]:
    return asyncio.run(discovery.peers())


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("file:/run/peers", SharedFile),
        ("dns:nodes.example:9101", Dns),
        ("srv:_quorate._tcp.example", DnsService),
        ("kubernetes:app=ledger:9101", Kubernetes),
        ("multicast", Multicast),
    ],
)
def test_each_way_has_a_form_on_the_command_line(
    text: str, kind: type[Discovery], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    assert type(parse(text, name=A, cookie="a cookie for tests")) is kind


@pytest.mark.parametrize("text", ["", "files:x", "file:", "dns:nodes", "kubernetes:9101", "multicast:now"])
def test_any_other_form_is_a_mistake(text: str) -> None:
    with pytest.raises(ConfigError):
        parse(text, name=A, cookie="a cookie for tests")


# -- lists -----------------------------------------------------------------------------------------------------


def test_a_fixed_list() -> None:
    assert peers_of(Static(["a@10.0.0.1:9101", "10.0.0.2:9101"])) == {"a@10.0.0.1:9101", "10.0.0.2:9101"}


def test_a_shared_file_is_read_for_each_query(tmp_path: Path) -> None:
    path = tmp_path / "peers"
    shared = SharedFile(path)
    assert peers_of(shared) == set()
    path.write_text("# voters\na@10.0.0.1:9101\n\n  10.0.0.2:9101  # the new one\n")
    assert peers_of(shared) == {"a@10.0.0.1:9101", "10.0.0.2:9101"}
    path.write_text("")
    assert peers_of(shared) == set()


def test_a_shared_file_that_cannot_be_read_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(OSError):
        peers_of(SharedFile(tmp_path))


# -- DNS -------------------------------------------------------------------------------------------------------


class DnsServer(asyncio.DatagramProtocol):
    """Answers from `records`: (name, type) -> values. Unknown names do not exist. `silent`: it does not answer."""

    def __init__(self) -> None:
        self.records: dict[tuple[str, str], list[str]] = {}
        self.silent = False
        self.faults: dict[str, str] = {}  # by type: "fails" or "ignores"

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, data: bytes, addr: Any) -> None:
        query = dns.message.from_wire(data)
        question = query.question[0]
        name, kind = question.name.to_text(), dns.rdatatype.to_text(question.rdtype)
        answer = dns.message.make_response(query)
        if self.faults.get(kind) == "fails":
            answer.set_rcode(dns.rcode.SERVFAIL)
        elif values := self.records.get((name, kind)):
            answer.answer.append(dns.rrset.from_text(name, 5, "IN", kind, *values))
        elif not any(known == name for known, _ in self.records):
            answer.set_rcode(dns.rcode.NXDOMAIN)
        if not self.silent and self.faults.get(kind) != "ignores":
            self.transport.sendto(answer.to_wire(), addr)


@asynccontextmanager
async def dns_server() -> AsyncIterator[tuple[DnsServer, Resolver]]:
    """A server, and a resolver that asks it."""
    loop = asyncio.get_running_loop()
    transport, server = await loop.create_datagram_endpoint(DnsServer, local_addr=("127.0.0.1", 0))
    resolver = Resolver(configure=False)
    resolver.nameservers, resolver.port = ["127.0.0.1"], transport.get_extra_info("sockname")[1]
    resolver.lifetime = 60
    try:
        yield server, resolver
    finally:
        transport.close()


def test_the_addresses_of_a_host_name() -> None:
    async def main() -> None:
        async with dns_server() as (server, resolver):
            found = Dns("nodes.example.", 9101, resolver=resolver)
            assert await found.peers() == set()
            server.records["nodes.example.", "A"] = ["10.0.0.1", "10.0.0.2"]
            assert await found.peers() == {"10.0.0.1:9101", "10.0.0.2:9101"}
            server.records["nodes.example.", "AAAA"] = ["fd00::3"]
            server.records["nodes.example.", "A"] = ["10.0.0.4"]
            assert await found.peers() == {"10.0.0.4:9101", "[fd00::3]:9101"}

    run(main())


@pytest.mark.parametrize("fault", ["fails", "ignores"])
@pytest.mark.parametrize(("kind", "peer"), [("AAAA", "10.0.0.1:9101"), ("A", "[fd00::1]:9101")])
def test_a_query_that_fails_keeps_the_addresses_of_the_other_family(kind: str, peer: str, fault: str) -> None:
    async def main() -> None:
        async with dns_server() as (server, resolver):
            server.records = {("nodes.example.", "A"): ["10.0.0.1"], ("nodes.example.", "AAAA"): ["fd00::1"]}
            server.faults[kind] = fault
            assert await Dns("nodes.example.", 9101, resolver=resolver).peers() == {peer}

    run(main())


def test_a_query_that_fails_is_an_error_if_the_other_family_has_no_addresses() -> None:
    async def main() -> None:
        async with dns_server() as (server, resolver):
            server.faults["A"] = "fails"
            with pytest.raises(OSError, match="SERVFAIL"):
                await Dns("nodes.example.", 9101, resolver=resolver).peers()

    run(main())


def test_the_hosts_and_ports_of_a_service() -> None:
    async def main() -> None:
        async with dns_server() as (server, resolver):
            found = DnsService("_quorate._tcp.example.", resolver=resolver)
            assert await found.peers() == set()
            server.records["_quorate._tcp.example.", "SRV"] = ["0 1 9101 a.example.", "0 1 9102 b.example."]
            assert await found.peers() == {"a.example:9101", "b.example:9102"}

    run(main())


def test_a_dns_server_that_does_not_answer_is_an_error() -> None:
    async def main() -> None:
        async with dns_server() as (server, resolver):
            server.silent, resolver.lifetime = True, 0.5
            with pytest.raises(OSError, match=r"no answer for nodes\.example"):
                await Dns("nodes.example.", 9101, resolver=resolver).peers()

    run(main())


# -- Kubernetes ------------------------------------------------------------------------------------------------


class Api(ThreadingHTTPServer):
    """Answers as the Kubernetes API does for pods."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.answer: object = {"kind": "PodList", "items": []}
        self.status = 200
        self.awake = threading.Event()  # while it is not, requests wait
        self.awake.set()
        self.asked: list[tuple[str, str | None]] = []


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        api = cast(Api, self.server)
        api.asked.append((self.path, self.headers["Authorization"]))
        api.awake.wait()
        with suppress(ConnectionError):  # the client may have given up
            self.send_response(api.status)
            self.end_headers()
            self.wfile.write(json.dumps(api.answer).encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


@contextmanager
def kubernetes(folder: Path, tls: ssl.SSLContext | None = None) -> Iterator[tuple[Api, Kubernetes]]:
    """An API server, and the discovery of a pod that knows it."""
    (folder / "token").write_text("first\n")
    (folder / "namespace").write_text("billing")
    with Api() as api:
        if tls is not None:
            api.socket = tls.wrap_socket(api.socket, server_side=True)
        threading.Thread(target=api.serve_forever, args=[0.01], daemon=True).start()
        address = f"{'https' if tls else 'http'}://127.0.0.1:{api.server_address[1]}"
        try:
            yield api, Kubernetes("app=ledger,tier=db", 9101, api=address, account=folder)
        finally:
            api.awake.set()
            api.shutdown()


def pod(ip: str | None, **metadata: str) -> dict[str, object]:
    return {"metadata": metadata, "status": {"podIP": ip} if ip else {"phase": "Pending"}}


def test_the_pods_that_a_selector_matches(tmp_path: Path) -> None:
    with kubernetes(tmp_path) as (api, found):
        assert peers_of(found) == set()
        (tmp_path / "token").write_text("second")
        api.answer = {
            "items": [
                pod("10.1.0.1"),
                pod("fd00::2"),
                pod(None),
                pod("10.1.0.3", deletionTimestamp="now"),
                {"metadata": {}, "status": {"phase": "Failed", "podIP": "10.1.0.4"}},
            ]
        }
        assert peers_of(found) == {"10.1.0.1:9101", "[fd00::2]:9101"}
        path = "/api/v1/namespaces/billing/pods?labelSelector=app%3Dledger%2Ctier%3Ddb"
        assert api.asked == [(path, "Bearer first"), (path, "Bearer second")]


def test_an_api_that_refuses_or_answers_something_else_is_an_error(tmp_path: Path) -> None:
    with kubernetes(tmp_path) as (api, found):
        api.answer = ["nonsense"]
        with pytest.raises(ValueError, match="list of pods"):
            peers_of(found)
        api.status = 403
        with pytest.raises(OSError, match="403"):
            peers_of(found)


@pytest.mark.parametrize(
    ("status", "advice"), [(401, "token"), (403, "needs a role"), (429, "rate"), (503, "Unavailable")]
)
def test_only_a_forbidden_request_is_blamed_on_a_role(status: int, advice: str, tmp_path: Path) -> None:
    with kubernetes(tmp_path) as (api, found):
        api.status = status
        with pytest.raises(OSError, match=f"{status}.*{advice}") as refused:
            peers_of(found)
        assert ("a role" in str(refused.value)) == (status == 403)


def old_authority(folder: Path) -> ssl.SSLContext:
    """Write a `ca.crt` without key identifiers, as older clusters have. Returns the context of their API."""
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("ca", "api")}
    extensions: dict[str, x509.ExtensionType] = {
        "ca": x509.BasicConstraints(ca=True, path_length=None),
        "api": x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]),
    }
    pem = serialization.Encoding.PEM
    for name, key in keys.items():
        builder = x509.CertificateBuilder(
            x509.Name.from_rfc4514_string("CN=ca"),
            x509.Name.from_rfc4514_string(f"CN={name}"),
            key.public_key(),
            x509.random_serial_number(),
            datetime(2020, 1, 1, tzinfo=UTC),
            datetime(2120, 1, 1, tzinfo=UTC),
        ).add_extension(extensions[name], critical=name == "ca")
        (folder / f"{name}.crt").write_bytes(builder.sign(keys["ca"], hashes.SHA256()).public_bytes(pem))
    (folder / "api.key").write_bytes(
        keys["api"].private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "api.crt", folder / "api.key")
    return context


def test_an_old_authority_is_accepted_where_python_is_strict_but_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = ssl.create_default_context

    def as_in_python_3_13(cafile: Path) -> ssl.SSLContext:
        context = create(cafile=cafile)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", as_in_python_3_13)
    with kubernetes(tmp_path, old_authority(tmp_path)) as (api, found):
        api.answer = {"items": [pod("10.1.0.1")]}
        assert peers_of(found) == {"10.1.0.1:9101"}
        old_authority(tmp_path)
        with pytest.raises(OSError, match="CERTIFICATE_VERIFY_FAILED"):
            peers_of(found)


def test_the_api_of_the_pod_is_asked_without_a_proxy_and_another_through_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with kubernetes(tmp_path, old_authority(tmp_path)) as (api, given), kubernetes(tmp_path) as (proxy, _):
        monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{proxy.server_address[1]}")
        monkeypatch.setenv("no_proxy", "127.0.0.0/8")
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(api.server_address[1]))
        api.answer = {"items": [pod("10.1.0.1")]}
        assert peers_of(Kubernetes("app=ledger", 9101, account=tmp_path)) == {"10.1.0.1:9101"}
        with pytest.raises(OSError, match="Tunnel connection failed"):
            peers_of(given)


def test_an_api_that_does_not_answer_is_an_error_and_does_not_hold_up_the_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def wake(api: Api) -> None:
        api.awake.set()

    async def main(api: Api, found: Kubernetes) -> None:
        api.awake.clear()
        await asyncio.gather(found.peers(), wake(api))
        api.awake.clear()
        monkeypatch.setattr("quorate.core.discovery.kubernetes.ANSWER_S", 0.1)
        with pytest.raises(OSError, match="timed out"):
            await found.peers()

    with kubernetes(tmp_path) as (api, found):
        run(main(api, found))


def test_outside_of_kubernetes_the_api_must_be_given(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    with pytest.raises(ConfigError, match="api="):
        Kubernetes("app=ledger", 9101)


# -- multicast -------------------------------------------------------------------------------------------------

A, B, OTHER = "a@127.0.0.1:9101", "b@127.0.0.1:9102", "c@127.0.0.1:9103"


class Listener(Multicast):
    """Lets a test wait for announcements. Each node hears its own, too."""

    def __init__(self, name: str, secret: str | bytes, port: int, clock: ManualClock) -> None:
        super().__init__(name, secret, port=port, interface="127.0.0.1", clock=clock)
        self._heard_one = asyncio.Event()

    def datagram_received(self, data: bytes, addr: object) -> None:
        super().datagram_received(data, addr)
        self._heard_one.set()

    async def next_peers(self) -> set[str]:
        """Announce this node, wait for an announcement, and return the peers."""
        self._heard_one.clear()
        await self.peers()
        await self._heard_one.wait()
        return await self.peers()


def test_nodes_of_one_cluster_hear_each_other_by_multicast_and_forget_the_silent() -> None:
    async def main() -> None:
        port, clock = free_port(), ManualClock()
        secrets: dict[str, str | bytes] = {A: "ours", B: b"ours", OTHER: "theirs"}
        nodes = [Listener(name, secret, port, clock) for name, secret in secrets.items()]
        try:
            async with asyncio.timeout(10):
                while [await node.next_peers() for node in nodes] != [{B}, {A}, set()]:
                    pass
                nodes[1].close()
                while await nodes[0].next_peers():  # an announcement may still be on its way
                    clock.skip(200.0)
        finally:
            for node in nodes:
                node.close()

    run(main())


def test_a_node_without_a_port_is_announced_with_the_one_on_which_it_listens() -> None:
    async def main() -> None:
        port, unnamed = free_port(), "b@127.0.0.1"
        other = Listener(A, "ours", port, ManualClock())
        node = Knot(unnamed, discovery=Multicast(unnamed, "ours", port=port, interface="127.0.0.1"))
        name = await node.links.listen()
        async with running(node), asyncio.timeout(10):
            while await other.next_peers() != {name}:
                pass
        other.close()

    run(main())


def test_multicast_without_a_secret_is_a_mistake() -> None:
    with pytest.raises(ConfigError, match="secret"):
        Multicast(A, "")
