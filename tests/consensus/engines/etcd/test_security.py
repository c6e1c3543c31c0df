"""The `etcd` engine with TLS, client certificates and users."""

import asyncio
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from aetcd import rpc

from quorate.consensus import Put, StoreError, Timing
from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.etcd.connection import Connection
from quorate.consensus.engines.etcd.lease_cost import checks_each_key, warn_of_lease_cost
from quorate.consensus.engines.etcd.store import EtcdStore
from quorate.consensus.session_keeper import Holder
from quorate.core import RealClock
from quorate.monitoring.health import health_of
from tests.support import SeededEntropy, run

from .members import Members

pytestmark = pytest.mark.skipif(
    shutil.which("etcd") is None or shutil.which("openssl") is None, reason="etcd or openssl is not installed"
)


def openssl(folder: Path, *arguments: str) -> None:
    subprocess.run(["openssl", *arguments], cwd=folder, check=True, capture_output=True)


def make_certificates(folder: Path) -> None:
    """An authority (ca.pem), and a certificate for the server and one for clients, signed by it."""
    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
    openssl(folder, "req", "-x509", *key, "-keyout", "ca.key", "-out", "ca.pem", "-subj", "/CN=authority")
    (folder / "names").write_text("subjectAltName=IP:127.0.0.1\n")
    for name in ("server", "client"):
        openssl(folder, "req", *key, "-keyout", f"{name}.key", "-out", f"{name}.csr", "-subj", f"/CN={name}")
        signed = ("-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-extfile", "names")
        openssl(folder, "x509", "-req", "-in", f"{name}.csr", "-out", f"{name}.pem", *signed)


async def add_users(address: EtcdAddress) -> None:
    """Ann may use the keys of the test, and nobody may do anything without a password."""
    connection = Connection(address, RealClock(), 5.0)

    async def ask(method: str, request: Any) -> None:
        await connection.write(
            lambda channel: getattr(rpc.AuthStub(channel), method), request, RealClock().monotonic() + 20
        )

    for user in ("root", "ann"):
        await ask("RoleAdd", rpc.AuthRoleAddRequest(name=user))
        await ask("UserAdd", rpc.AuthUserAddRequest(name=user, password="s3cret"))
        await ask("UserGrantRole", rpc.AuthUserGrantRoleRequest(user=user, role=user))
    permission = {"permType": 2, "key": b"test/", "range_end": b"test0"}
    request = rpc.AuthRoleGrantPermissionRequest(name="ann", perm=permission)
    await ask("RoleGrantPermission", request)
    await ask("AuthEnable", rpc.AuthEnableRequest())
    await connection.close()


@pytest.mark.long
def test_a_store_behind_tls_and_a_password(tmp_path: Path) -> None:
    make_certificates(tmp_path)
    options = ["--client-cert-auth", "--trusted-ca-file", str(tmp_path / "ca.pem")]
    options += ["--cert-file", str(tmp_path / "server.pem"), "--key-file", str(tmp_path / "server.key")]

    async def main() -> None:
        async with Members(tmp_path / "data", 1, *options, scheme="https") as members:
            files = "&".join(
                f"{name}={tmp_path / file}"
                for name, file in (("ca", "ca.pem"), ("cert", "client.pem"), ("key", "client.key"))
            )
            address = f"etcds://{{}}127.0.0.1:{members.client_ports[0]}/test?{files}"
            await add_users(EtcdAddress.parse(address.format("")))
            store = EtcdStore(
                holder=Holder("n", 1),
                address=EtcdAddress.parse(address.format("ann:s3cret@")),
                clock=RealClock(),
                entropy=SeededEntropy(),
                timing=Timing.lan(),
            )
            assert (await store.txn([], [Put(b"k", b"1")], timeout_s=30)).succeeded
            await members.kill(0)
            await members.start(0)  # it does not know the tokens any more that it had given out
            assert (await store.txn([], [Put(b"k", b"2")], timeout_s=30)).succeeded
            assert [item.value for item in await store.range(b"")] == [b"2"]
            await store.close()

    run(main())


@pytest.mark.long
def test_a_store_logs_in_again_when_a_change_of_users_has_outdated_its_token(tmp_path: Path) -> None:
    openssl(tmp_path, "genrsa", "-out", "private.pem", "2048")
    openssl(tmp_path, "rsa", "-in", "private.pem", "-pubout", "-out", "public.pem")
    tokens = f"jwt,pub-key={tmp_path}/public.pem,priv-key={tmp_path}/private.pem,sign-method=RS256,ttl=1h"

    async def main() -> None:
        async with Members(tmp_path / "data", 1, "--auth-token", tokens, "--bcrypt-cost", "4") as members:
            await add_users(EtcdAddress.parse(members.address))
            ann, root = (
                EtcdAddress.parse(members.address.replace("//", f"//{user}:s3cret@"))
                for user in ("ann", "root")
            )
            store = EtcdStore(
                holder=Holder("n", 1),
                address=ann,
                clock=RealClock(),
                entropy=SeededEntropy(),
                timing=Timing.lan(),
            )
            operator = Connection(root, RealClock(), 5.0)
            try:
                assert (await store.txn([], [Put(b"k", b"1")], timeout_s=30)).succeeded
                request = rpc.AuthUserAddRequest(name="bob", password="s3cret")
                await operator.write(
                    lambda channel: rpc.AuthStub(channel).UserAdd, request, RealClock().monotonic() + 20
                )
                assert (await store.txn([], [Put(b"k", b"2")], timeout_s=30)).succeeded
                assert [item.value for item in await store.range(b"")] == [b"2"]
            finally:
                await operator.close()
                await store.close()

    run(main())


def store_at(address: str) -> EtcdStore:
    return EtcdStore(
        holder=Holder("n", 1),
        address=EtcdAddress.parse(address),
        clock=RealClock(),
        entropy=SeededEntropy(),
        timing=Timing.lan(),
    )


@pytest.mark.long
def test_replaced_certificates_are_read_again(tmp_path: Path) -> None:
    make_certificates(tmp_path)
    options = ["--client-cert-auth", "--trusted-ca-file", str(tmp_path / "ca.pem")]
    options += ["--cert-file", str(tmp_path / "server.pem"), "--key-file", str(tmp_path / "server.key")]
    files = f"ca={tmp_path}/ca.pem&cert={tmp_path}/client.pem&key={tmp_path}/client.key"

    async def main() -> None:
        async with Members(tmp_path / "data", 1, *options, scheme="https") as members:
            store = store_at(f"etcds://127.0.0.1:{members.client_ports[0]}/test?{files}")
            try:
                await store.txn([], [Put(b"k", b"1")], timeout_s=30)
                (tmp_path / "client.key").write_text("half of a key")
                await members.kill(0)
                await members.start(0)
                await store.txn([], [Put(b"k", b"2")], timeout_s=15)
                make_certificates(tmp_path)  # with a new authority
                await members.kill(0)
                await members.start(0)
                await store.txn([], [Put(b"k", b"3")], timeout_s=15)
                assert [item.value for item in await store.range(b"")] == [b"3"]
                assert not store._connection._retired
            finally:
                await store.close()

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("login", ["ann:outdated@", ""])
def test_a_node_is_not_live_while_etcd_keeps_refusing_its_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, login: str
) -> None:
    monkeypatch.setattr("quorate.consensus.engines.etcd.connection.REFUSED_S", 0.3)

    async def main() -> None:
        async with Members(tmp_path, 1, "--bcrypt-cost", "4") as members:
            await add_users(EtcdAddress.parse(members.address))
            store = store_at(members.address.replace("//", f"//{login}"))
            root = Connection(
                EtcdAddress.parse(members.address.replace("//", "//root:s3cret@")), RealClock(), 5
            )
            try:
                async with asyncio.timeout(10):
                    while (health := health_of(None, store, None, None, Timing.lan(), str)).live:
                        with suppress(StoreError):
                            await store.txn([], [Put(b"k", b"")], timeout_s=0.1)
                assert "restart this node" in health.why and "outdated" not in health.why
                await root.write(
                    lambda channel: rpc.AuthStub(channel).AuthDisable,
                    rpc.AuthDisableRequest(),
                    RealClock().monotonic() + 20,
                )
                await store.txn([], [Put(b"k", b"")], timeout_s=20)
                assert health_of(None, store, None, None, Timing.lan(), str).live
            finally:
                await root.close()
                await store.close()

    run(main())


def test_the_versions_of_etcd_that_check_each_key_of_a_lease() -> None:
    assert all(map(checks_each_key, ["3.4.44", "3.5.30", "3.6.11", "3.7.0-rc.0", "4.0.0", ""]))
    assert not any(map(checks_each_key, ["3.4.43", "3.5.29", "3.5.4", "3.6.10"]))


@pytest.mark.long
@pytest.mark.parametrize(
    ("user", "version", "warnings"), [("ann", "3.5.30", 1), ("root", "3.5.30", 0), ("ann", "3.5.16", 0)]
)
def test_a_node_warns_if_its_login_makes_writes_cost_more_for_each_name(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    user: str,
    version: str,
    warnings: int,
) -> None:
    async def main() -> None:
        async with Members(tmp_path, 1, "--bcrypt-cost", "4") as members:
            await add_users(EtcdAddress.parse(members.address))
            checked = asyncio.Event()

            async def check(*arguments: Any) -> None:
                await warn_of_lease_cost(*arguments)
                checked.set()

            monkeypatch.setattr("quorate.consensus.engines.etcd.store.warn_of_lease_cost", check)
            store = store_at(members.address.replace("//", f"//{user}:s3cret@"))
            send = store._connection._sent

            async def of_version(call: Any, request: Any, timeout_s: float) -> Any:
                if isinstance(request, rpc.StatusRequest):  # a member answers that alone, and may be behind
                    return rpc.StatusResponse(version=version, header={"revision": 1})
                return await send(call, request, timeout_s)

            vars(store._connection)["_sent"] = of_version
            await store.txn([], [Put(b"k", b"")], timeout_s=30)
            await checked.wait()
            await store.close()

    run(main())
    assert caplog.text.count("etcdctl user grant-role ann root") == len(caplog.records) == warnings


@pytest.mark.long
def test_renewals_and_writes_without_a_session_name_no_lease_whose_keys_etcd_would_check(
    tmp_path: Path,
) -> None:
    def leases(request: Any) -> set[int]:
        ops = [*request.success, *request.failure]
        inner = [leases(op.request_txn) for op in ops if op.HasField("request_txn")]
        return {op.request_put.lease for op in ops}.union(*inner)

    async def main() -> None:
        async with Members(tmp_path, 1) as members:
            store = store_at(members.address)
            await store.txn([], [Put(b"k", b"")], timeout_s=30)
            send, named, renewed = store._connection._sent, set[int](), asyncio.Event()

            async def noting(call: Any, request: Any, timeout_s: float) -> Any:
                if isinstance(request, rpc.TxnRequest) and b"leader" not in request.SerializeToString():
                    named.update(leases(request))
                    if b"alive/" in request.SerializeToString():
                        renewed.set()
                return await send(call, request, timeout_s)

            vars(store._connection)["_sent"] = noting
            await store.txn([], [Put(b"k", b"")])
            await renewed.wait()
            session = store.session.id
            records = [item for item in store._mirror.records.range(b"") if item.key != b"leader"]
            await store.close()
            assert session not in named
            assert {item.session for item in records} == {session}

    run(main())
