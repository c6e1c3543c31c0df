"""The `etcd` engine with TLS, client certificates and users."""

import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
from aetcd import rpc

from quorate.consensus import Put, Timing
from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.etcd.connection import Connection
from quorate.consensus.engines.etcd.store import EtcdStore
from quorate.consensus.session_keeper import Holder
from quorate.core import RealClock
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
