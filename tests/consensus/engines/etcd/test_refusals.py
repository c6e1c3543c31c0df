"""What the refusals of etcd mean. The texts come from the real server, except for that of a learner since 3.6."""

import asyncio
import shutil
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import grpc
import pytest
from aetcd import rpc

from quorate.consensus import NoQuorum, Overloaded, SessionLost, StoreError
from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.etcd.connection import Compacted, Connection
from quorate.core import RealClock, TooLarge
from tests.support import run

from .members import Members
from .test_security import add_users

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed"),
]

PUT = rpc.PutRequest(key=b"test/k")


@asynccontextmanager
async def connected(address, clock=None):
    connection = Connection(address, clock or RealClock(), 10.0)
    try:
        yield connection
    finally:
        await connection.close()


async def ask(connection, method, request, stub=rpc.KVStub, within_s=30):
    deadline = RealClock().monotonic() + within_s
    return await connection.write(lambda channel: getattr(stub(channel), method), request, deadline)


async def refused_by(address, words):
    """Waits until the only member refuses writes with these words."""
    async with connected(address) as connection, asyncio.timeout(40):
        while words not in connection.problem:
            with suppress(StoreError):
                await ask(connection, "Put", PUT, within_s=0.5)


def test_each_refusal_has_its_error(tmp_path):
    puts = [rpc.RequestOp(request_put=rpc.PutRequest(key=b"%d" % number)) for number in range(129)]
    cases = [
        (TooLarge, "request is too large", "Put", rpc.PutRequest(key=b"k", value=bytes(1_700_000))),
        (TooLarge, "larger than max", "Put", rpc.PutRequest(key=b"k", value=bytes(3_000_000))),
        (TooLarge, "too many operations", "Txn", rpc.TxnRequest(success=puts)),
        (SessionLost, "has ended", "Put", rpc.PutRequest(key=b"k", lease=7)),
        (Compacted, "compacted", "Range", rpc.RangeRequest(key=b"k", revision=1)),
        (StoreError, "future revision", "Range", rpc.RangeRequest(key=b"k", revision=99)),
    ]

    async def main():
        async with (
            Members(tmp_path, 1, "--quota-backend-bytes", "4000000") as members,
            connected(EtcdAddress.parse(members.address)) as connection,
        ):
            revision = (await ask(connection, "Put", PUT)).header.revision
            await ask(connection, "Compact", rpc.CompactionRequest(revision=revision))
            for kind, words, method, request in cases:
                with pytest.raises(kind, match=words) as raised:
                    await ask(connection, method, request)
                assert type(raised.value) is kind
            with pytest.raises(Overloaded, match="space exceeded"):
                for _ in range(50):
                    await ask(connection, "Put", rpc.PutRequest(key=b"k", value=bytes(1_000_000)))

    run(main())


def test_a_password_works_before_while_and_after_authentication_is_on(tmp_path, caplog):
    async def main():
        async with Members(tmp_path, 1, "--bcrypt-cost", "4") as members:
            address = EtcdAddress.parse(members.address)
            async with connected(replace(address, user="ann", password="s3cret")) as ann:
                for _ in range(2):
                    await ask(ann, "Put", PUT)
                assert caplog.text.count("authentication off") == 1
                await add_users(address)
                await ask(ann, "Put", PUT)
                with pytest.raises(StoreError, match="permission denied"):
                    await ask(ann, "Put", rpc.PutRequest(key=b"other"))
                for user, words in (("ann", "invalid user ID or password"), ("", "user name is empty")):
                    async with connected(replace(address, user=user, password="wrong")) as other:
                        with pytest.raises(StoreError, match=words):
                            await ask(other, "Put", PUT)
                async with connected(replace(address, user="root", password="s3cret")) as root:
                    await ask(root, "AuthDisable", rpc.AuthDisableRequest(), rpc.AuthStub)
                assert (await ask(ann, "Put", PUT)).header.revision == 5

    run(main())
    assert "s3cret" not in caplog.text


@asynccontextmanager
async def real_learner(members, address):
    async with connected(address) as connection:
        request = rpc.MemberAddRequest(peerURLs=[members.reserve()], isLearner=True)
        await ask(connection, "MemberAdd", request, rpc.ClusterStub)
    await members.start(1, "--initial-cluster-state", "existing")
    yield f"127.0.0.1:{members.client_ports[1]}"


@asynccontextmanager
async def learner_since_3_6(members, address):
    async def refuse(request, context):
        await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")

    methods = dict.fromkeys(("Range", "Put"), grpc.unary_unary_rpc_method_handler(refuse))
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("etcdserverpb.KV", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        await server.stop(None)


@pytest.mark.parametrize("learner", [real_learner, learner_since_3_6])
def test_after_a_learner_the_next_member_is_asked_and_nothing_is_in_doubt(learner, tmp_path):
    async def main():
        async with Members(tmp_path, 1) as members:
            address = EtcdAddress.parse(members.address)
            async with learner(members, address) as member:
                await refused_by(replace(address, members=(member,)), "not supported for learner")
                async with connected(replace(address, members=(member, *address.members))) as connection:
                    await ask(connection, "Put", PUT)
                    assert connection.number == 1
                    connection.leave(1, TimeoutError())
                    with pytest.raises(SessionLost):  # after an attempt in doubt, it would be OutcomeUnknown
                        await ask(connection, "Put", rpc.PutRequest(key=b"k", lease=7))

    run(main())


def test_a_member_that_is_down_or_has_no_leader_has_certainly_not_written(tmp_path, monkeypatch):
    class Stepping(RealClock):
        """Time passes only between attempts. A deadline during an attempt would rightly leave the outcome unknown."""

        now = 0.0

        def monotonic(self):
            return self.now

    async def pause(clock, _):
        clock.now += 10

    async def main():
        async with Members(tmp_path, 2) as members:
            address = EtcdAddress.parse(members.address)
            async with connected(address) as connection:
                await ask(connection, "Put", PUT)
            await members.kill(1)
            await refused_by(replace(address, members=address.members[:1]), "no leader")
            monkeypatch.setattr("quorate.consensus.engines.etcd.connection.sleep", pause)
            async with connected(address, Stepping()) as connection:
                with pytest.raises(NoQuorum):
                    await connection.write(lambda channel: rpc.KVStub(channel).Put, PUT, 40)

    run(main())
