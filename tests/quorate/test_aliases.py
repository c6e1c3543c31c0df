"""Programs written for earlier releases: each old name works, and warns at the line that uses it."""

import asyncio
import contextlib
import dataclasses
import inspect
import subprocess
import sys
import warnings
from types import SimpleNamespace

import pytest

import quorate
from quorate import consensus, core, jepsen_like, registry
from quorate.cli import certs
from quorate.jepsen_like import workloads
from tests.core.links.support import free_port
from tests.support import run

from .node_in_thread import COOKIE


@contextlib.contextmanager
def deprecated(*replacements):
    """The block warns once for each replacement, in this order and in the name of this file."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", DeprecationWarning)
        yield
    said = list(dict.fromkeys(str(one.message) for one in caught))
    assert len(said) == len(replacements), said
    for text, replacement in zip(said, replacements, strict=True):
        assert replacement in text.partition(": use ")[2]
    assert {(one.category, one.filename) for one in caught} == {(DeprecationWarning, __file__)}


def new_node(app="a", **settings):
    return quorate.Node(f"{app}@127.0.0.1:{free_port()}", cookie=COOKIE, preset="local", **settings)


def process_node():
    return core.ProcessNode("a@127.0.0.1:1", runtime=core.real_runtime(None), creation=1)


def only(inner, names, base=object):
    """An implementation of a port that has only these methods."""
    return type("Old", (base,), {name: staticmethod(getattr(inner, name)) for name in names.split()})()


class Echo(quorate.GenServer):
    def echo(self, value):
        return value

    async def hang(self, begun):
        begun.set()
        await asyncio.Event().wait()


class Ledger(quorate.Singleton[int]):
    balance = 0

    def take_over(self, state):
        self.balance = state or 0

    def hand_over(self):
        return self.balance

    async def post(self, amount):
        self.balance += amount
        await self.checkpoint(self.balance)
        return self.balance


def test_a_server_replies_with_the_old_names():
    class Old(quorate.GenServer):
        def ask(self):
            asker = self.asker()
            self.reply(asker=asker, value="answered")
            return asker.later()

        def fail(self):
            raise quorate.Reply(KeyError("for the caller"))

        def forget(self):
            with pytest.raises(TypeError, match="value"):
                self.reply(self.caller())

    async def main():
        async with process_node() as node:
            ref = await node.start(Old)
            assert await ref.call(Old.ask) == "answered"
            with pytest.raises(KeyError, match="for the caller"):
                await ref.call(Old.fail)
            await ref.call(Old.forget)

    with deprecated("caller()", "caller=", "CallerError"):
        run(main())


@pytest.mark.long
def test_an_import_warns_once_and_a_star_brings_the_old_names_in_silence():
    program = (
        "from quorate import *\nfrom quorate.core import *\nfrom quorate.jepsen_like import *\n"
        "assert (Reply, Node) == (CallerError, ProcessNode) and issubclass(Stage, RunContext)\n"
        "from quorate.consensus import Lane\n"
    )
    command = [sys.executable, "-W", "always::DeprecationWarning", "-c", program]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert [line for line in said.splitlines() if "Warning" in line] == [
        "<string>:5: DeprecationWarning: quorate.consensus.Lane is deprecated: use StoreChannel"
    ]
    with pytest.raises(AttributeError, match="no attribute 'Nothing'"):
        _ = core.Nothing


def test_lost_says_what_happens_when_a_claim_is_lost():
    async def main():
        async with jepsen_like.Simulation(nodes=3) as sim:
            node, heard = sim.node("n1"), []

            async def listen(self):
                heard.append(await self.receive())

            async def register():
                await node.ready()
                await node.registry.register("name", node.spawn(listen), lost="notify")

            await sim.start("n1", register())
            sim.isolate("n1")
            await sim.run_for(20)
            return heard

    with deprecated("on_lost="):
        (message,) = jepsen_like.simulate(main)
    assert isinstance(message, quorate.ClaimLost)
    assert inspect.iscoroutinefunction(quorate.Registry.register)


def test_settings_have_their_old_fields():
    with deprecated("high_water_bytes=", "message_limit_bytes=", "high_water_bytes", "message_limit_bytes"):
        links = quorate.LinkConfig(signal_buffer_bytes=1 << 26)
        links = dataclasses.replace(links, signal_frame_limit_bytes=1 << 20)
        assert (links.signal_buffer_bytes, links.signal_frame_limit_bytes) == (1 << 26, 1 << 20)
    assert links == quorate.LinkConfig(high_water_bytes=1 << 26, message_limit_bytes=1 << 20)
    real = core.real_runtime(None)
    with deprecated("monitor_loop", "monitor_loop="):
        assert real.watch_loop is real.monitor_loop
        assert dataclasses.replace(real, watch_loop=None).monitor_loop is None


def test_arguments_are_taken_in_the_order_of_either_release():
    processes, links = (5.0, 5.0, 0.2, 128, 1024), (0.5, 2.5, 1.0, 5.0, 10.0, 1.0, 0.1, 1.0, 10.0)
    spec = ("registry", 5, 0, "all", 60.0, 10.0, "lan", None, None)
    with deprecated(*["keyword arguments"] * 3):
        assert quorate.ProcessConfig(*processes, None) == quorate.ProcessConfig(mailbox=None)
        old = quorate.LinkConfig(*links, 7.0, 1 << 22, 1 << 23, 1 << 24, 1 << 25, 9, 8, "localhost")
        ordered = jepsen_like.RunSpec(*spec, "fifo", 4096)
    assert (old.client_idle_s, old.message_limit_bytes, old.listen_host) == (7.0, 1 << 23, "localhost")
    assert (ordered.order, ordered.snapshot_after_bytes, ordered.members) == ("fifo", 4096, 0)
    assert quorate.ProcessConfig(*processes, 77).message_elements == 77
    assert quorate.LinkConfig(*links, 7, 3600, 60, 1).idle_s == 7
    assert jepsen_like.RunSpec(*spec, 2).members == 2


def test_a_state_and_its_tables_are_made_with_their_old_arguments():
    clock = SimpleNamespace(call_later=lambda *_: object())
    with deprecated("running Durable", "state[name]"):
        state = quorate.StoredState(None, b"", core.Codec(), clock, alive=lambda: True)
        jobs, again = quorate.Table(state, b"jobs"), quorate.Table(state=state, name=b"jobs")
    jobs[1] = "one"
    assert dict(again) == dict(state["jobs"]) == dict(quorate.Table({1: "one"})) == {1: "one"}
    assert quorate.Table.get(jobs, 1) == quorate.Table.setdefault(jobs, 1, "other") == "one"
    with pytest.raises(TypeError, match="give each row a key"):
        quorate.Table().append("one")


def test_a_node_has_its_old_methods():
    async def double(args):
        return 2 * args

    async def main():
        async with new_node() as a, new_node("b") as b:
            await a.connect(b.name)
            a.add_admin("double", double)
            async with a.admin_client(a.name) as client:
                assert await client.request("double", 2) == await a.admin("double", 2) == 4
            pid = (await a.start(Echo)).pid
            assert a.outward(pid) == a.describe_process(pid)
            assert [a.creation_of(one) for one in (a.name, b.name, "c@h:1")] == [a.creation, b.creation, None]
            await a.drained(b.name)
            events = asyncio.Queue()
            a.on_nodes(events.put_nowait)
            a.evict(b.name, "a test")
            assert await events.get() == quorate.NodeLost(b.name, b.creation, "a test")

    with deprecated("admin.add", "admin.run", "describe_process", "NodeUp", "send_patiently", "Links.evict"):
        run(main())


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_the_helpers_of_core_work():
    async def answer():
        return 42

    async def main():
        async with core.Node("a@127.0.0.1:1", runtime=core.real_runtime(None), creation=1) as node:
            node.export(Echo, "echo")
            assert core.exported_servers(node.exports) == {"echo": Echo}
            server, control = core.start_held(node, Echo, lambda: True)
            assert await control.run(lambda one: one, beside=True) is server
            assert await control.post(lambda one: one, beside=True) is server
            requests = asyncio.Queue()
            proxy = core.start_proxy(node=node, accept=requests.put_nowait, label="a proxy")
            calls = [asyncio.ensure_future(node.call(proxy, Echo.echo, 1)) for _ in range(2)]
            first, second = await requests.get(), await requests.get()
            assert core.is_call(first)
            first.give("given")
            second.refuse(KeyError())
            assert await calls[0] == "given"
            with pytest.raises(KeyError):
                await calls[1]
            control.release()
            begun = asyncio.Event()
            call = asyncio.ensure_future(node.call(control.pid, Echo.hang, begun))
            await begun.wait()
            control.set_gate(lambda: False)
            core.interrupt(node, control.pid)
            with pytest.raises(quorate.CalleeExited):
                await call
            assert await (await node.tasks.of(control.pid).run(answer)) == 42
            assert await (await core.Tasks(node.kernel, node.exports).run(answer)) == 42
            down = asyncio.ensure_future(node.down(control.pid))
            await asyncio.sleep(0)
            core.stop_process(node, control.pid, "shutdown")
            assert (await down).reason == "shutdown"

    run(main())
    assert core.show("x" * 50, 5) == "'xxx…"
    assert core.plain_error(KeyError(1))[:2] == ("KeyError", "1")
    assert core.decode_answer(core.Codec(), 0, core.Codec().encode(7)) == (7, None)
    assert core.Peer("a@h:1", 1, incarnation=3, features=frozenset(), address=None).incarnation == 3
    assert len(consensus.MemoryBackend(quorate.Timing(), core.real_runtime(None).entropy).token()) == 16


@pytest.mark.parametrize("by_keyword", [True, False])
def test_a_request_is_made_with_an_old_reply_or_that_of_another_request(by_keyword):
    def request(method, args, reply):
        return (
            core.Request(method, args, {}, reply=reply)
            if by_keyword
            else core.Request(method, args, {}, reply)
        )

    async def main():
        async with process_node() as node:
            echo, answers = await node.start(Echo), asyncio.Queue()
            old = SimpleNamespace(give=answers.put_nowait, refuse=answers.put_nowait)
            node.kernel.request(echo.pid, request("echo", (1,), old))
            assert await asyncio.wait_for(answers.get(), 10) == 1
            node.kernel.request(echo.pid, request("nothing", (), old))
            assert isinstance(await answers.get(), quorate.NotCallable)

            def double(call):
                node.kernel.request(echo.pid, request(call.method, (2 * call.args[0],), call.reply))

            assert await node.call(core.start_proxy(node.kernel, double, "twice").pid, Echo.echo, 2) == 4
            assert not request("echo", (), None).is_open()

    with deprecated(*["caller="] * by_keyword, "reply() and fail()", "request.caller"):
        run(main())
    with pytest.raises(TypeError, match="caller"):
        core.Request("echo", (), {})
    with pytest.raises(TypeError, match="answer"):
        core.Request("echo", (), {}, None, answer=1)
    with pytest.raises(TypeError, match="both"):
        core.Request("echo", (), {}, None, reply=None)


def test_the_old_argument_of_a_request_costs_a_message_no_call():
    caller, called = SimpleNamespace(reply=print, fail=print), []
    sys.setprofile(lambda frame, event, _: event == "call" and called.append(frame.f_code.co_qualname))
    try:
        core.Request("echo", (), {}, None)
        core.Request("echo", (), {}, caller)
    finally:
        sys.setprofile(None)
    assert called == ["Request.__init__"] * 2


def test_a_call_to_an_overloaded_singleton_raises_the_error_of_both_releases():
    async def main():
        async with jepsen_like.Simulation(nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            node = sim.node("n1")
            ledger = await node.singleton(quorate.Name(Ledger, "l"))
            await node.singletons.pause("l")
            await sim.run_for(1)
            with pytest.raises(quorate.Busy):
                for _ in range(10_001):
                    ledger.cast(Ledger.post, 1)
            with pytest.raises(registry.SingletonOverloaded) as raised:
                await ledger.call(Ledger.post, 1)
            return raised.value

    error = jepsen_like.simulate(main)
    for kind in (registry.SingletonError, registry.RegistryError, quorate.CallError, quorate.MailboxFull):
        assert isinstance(error, kind)


def test_the_members_of_lowlevel_are_still_found_on_the_node():
    async def main():
        async with new_node("a") as a, new_node("b") as b:
            got = asyncio.Queue()
            a.on_channel(core.Channel.SERVICE, lambda peer, payload: got.put_nowait((peer.name, payload)))
            await b.connect(a.name)
            assert b.send_channel(a.name, core.Channel.SERVICE, b"hello")
            assert await got.get() == (b.name, b"hello")
            assert (a.kernel, a.handlers) == (a.lowlevel.kernel, a.lowlevel.handlers)

    run(main())


def test_links_know_their_peers_also_after_a_loss():
    async def main():
        runtime, names = core.real_runtime(None), [f"{app}@127.0.0.1:{free_port()}" for app in "ab"]
        a, b = (core.ProcessNode(name, runtime=runtime, creation=1) for name in names)
        links = core.Links(runtime, name=a.name, creation=1, cookie=COOKIE, listener=a)
        a.attach(links)
        b.attach(core.Links(runtime, name=b.name, creation=1, cookie=COOKIE, listener=b))
        async with a, b:
            assert links.known() == frozenset()
            await a.connect(b.name)
            assert links.known() == {b.name}
            links.disconnect(b.name)
            assert (links.connected(), links.known()) == ({}, {b.name})

    with deprecated("connected()"):
        run(main())


def test_a_data_directory_keeps_the_label_of_its_cluster_and_refuses_another(tmp_path):
    async def label(**cluster):
        real = core.real_runtime(tmp_path)
        with contextlib.closing(real.disk):
            opening = consensus.open_data_dir(real.disk, "a@h:1", token=real.entropy.token, **cluster)
            with contextlib.closing(await opening) as directory:
                return directory.cluster

    async def main():
        assert [await label(), await label(cluster="billing"), await label()] == ["", "billing", "billing"]
        with pytest.raises(consensus.WrongDataDir, match="'billing', not 'mail'"):
            await label(cluster="mail")
        assert [await label(cluster=""), await label(cluster="billing")] == ["billing", "billing"]

    with deprecated("cluster_id", "DataDir.join"):
        run(main())


def test_the_network_of_a_simulation_takes_the_old_keyword():
    async def main():
        async with jepsen_like.Simulation(nodes=1) as sim:

            async def listen():
                network = sim.node("n1").runtime.network
                server = await network.create_server(asyncio.Protocol, "0.0.0.0", 8000, ssl_context=None)
                with contextlib.closing(server):
                    return server.port()

            return await sim.start("n1", listen())

    with deprecated("tls="):
        assert jepsen_like.simulate(main) == 8000


@pytest.mark.parametrize("subclass", [False, True], ids=["by its shape", "as a subclass"])
def test_a_node_keeps_its_state_on_an_old_disk_and_listens_on_an_old_network(tmp_path, subclass):
    name = f"a@127.0.0.1:{free_port()}"

    async def post():
        real = core.real_runtime(tmp_path)
        methods = "describe open exists list make_dir rename remove sync_dir lock"
        disk = only(real.disk, methods, core.Disk if subclass else object)

        class Network:
            create_connection = real.network.create_connection

            async def create_server(self, factory, host, port, *, ssl_context=None):
                return await real.network.create_server(factory, host, port, ssl_context=ssl_context)

        runtime = quorate.Runtime(Network(), real.clock, real.entropy, disk=disk)
        settings = {"voters": [name], "exports": [Ledger], "preset": "local", "snapshot_after_bytes": 1}
        with contextlib.closing(real.disk):
            async with quorate.Node(name, cookie=COOKIE, runtime=runtime, **settings) as node:
                assert node.vitals().free_disk_bytes is None
                return await (await node.singleton(quorate.Name(Ledger, "l"))).call(Ledger.post, 5)

    with deprecated("one that has them", "create_server(tls=)", "tls="):
        assert [run(post()), run(post())] == [5, 10]


def test_names_and_singletons_run_on_an_old_store():
    async def main():
        async with process_node() as node:
            clock, entropy = node.runtime.clock, node.runtime.entropy
            inner = consensus.MemoryStore(clock, entropy, node.name, quorate.Timing(), creation=1)

            class Session:
                id = property(lambda self: inner.session.id)
                valid, valid_for_s = inner.session.valid, inner.session.valid_for_s
                subscribe = inner.session.subscribe

            async def txn(if_, then, else_=(), *, timeout_s=None):
                return await inner.txn(if_, then, else_, timeout_s=timeout_s)

            async def range_(prefix, *, timeout_s=None):
                return list(await inner.range(prefix, timeout_s=timeout_s))

            store = only(
                inner, "get sessions age_s peek peek_range watch leads subscribe_leader status close"
            )
            store.session, store.txn, store.range = Session(), txn, range_
            node.export(Ledger)
            names, singletons = quorate.Registry(node, store), quorate.Singletons(node, store)
            await singletons.lowlevel.start()
            ref = await node.start(Echo)
            for name in "abc":
                assert (await names.register(name, ref)).valid()
            assert (await names.whereis("a")).pid == ref.pid
            assert len(await names.names()) == 3
            assert len((await names.page(limit=2)).entries) == 2
            assert await (await singletons.get(quorate.Name(Ledger, "l"))).call(Ledger.post, 5) == 5
            await singletons.lowlevel.stop()
            await names.close()
            await inner.close()

    with deprecated("one that has them"):
        run(main())


def test_replicas_agree_over_an_old_transport(tmp_path):
    names, stores = [f"{app}@127.0.0.1:1" for app in "abc"], {}

    def transport(sender):
        def send(peer, lane, payload):
            if peer in stores:
                asyncio.get_running_loop().call_soon(
                    lambda: stores[peer].receive(sender, lane=lane, payload=payload)
                )
            return peer in stores

        return SimpleNamespace(send=send)

    async def main():
        config = consensus.RaftStoreConfig(voters=frozenset(names), timing=quorate.Timing.local())
        assert consensus.RaftStoreConfig(frozenset(names)).voters == config.voters == set(names)
        async with contextlib.AsyncExitStack() as stack:
            for name in names:
                real = core.real_runtime(tmp_path / name[0])
                stack.callback(real.disk.close)
                directory = await consensus.open_data_dir(
                    real.disk, name, token=real.entropy.token, cluster="abc"
                )
                stack.callback(directory.close)
                stores[name] = await consensus.RaftStore.open(
                    name=name,
                    data_dir=directory,
                    clock=real.clock,
                    entropy=real.entropy,
                    transport=transport(name),
                    config=config,
                )
                stack.push_async_callback(stores[name].close)
            await stores[names[0]].txn([], [consensus.Put(b"key", b"value")], timeout_s=60)
            return (await stores[names[2]].get(b"key", timeout_s=60)).value

    with deprecated("plan=", "VoterPlan.listed", "plan", "DataDir.join", "all methods", "channel="):
        assert run(main()) == b"value"


def test_a_sender_waits_for_room_on_a_link():
    async def main():
        runtime, names = core.real_runtime(None), [f"{app}@127.0.0.1:{free_port()}" for app in "ab"]
        a, b = (core.ProcessNode(name, runtime=runtime, creation=1) for name in names)
        config = quorate.LinkConfig(high_water_bytes=1 << 20, low_water_bytes=1 << 16)
        links = [
            core.Links(runtime, name=node.name, creation=1, cookie=COOKIE, listener=node, config=config)
            for node in (a, b)
        ]
        a.attach(links[0])
        b.attach(links[1])
        async with a, b:
            await links[0].drained(b.name)
            await a.connect(b.name)
            with pytest.raises(quorate.Busy):
                for _ in range(1000):
                    a.send_nowait(quorate.RemoteName(name="nobody", node=b.name), bytes(1 << 18))
            await links[0].drained(b.name)
            a.send_nowait(quorate.RemoteName(name="nobody", node=b.name), bytes(1 << 18))

    with deprecated("send_patiently"):
        run(main())


def test_tls_is_given_as_contexts(tmp_path):
    name = f"a@127.0.0.1:{free_port()}"
    tls = quorate.TLS(*certs.issue(tmp_path, [name])[0])
    server, client = (tls.context(0.0, server=side) for side in (True, False))

    class Greeter(asyncio.Protocol):
        def connection_made(self, transport):
            transport.write(b"hello")
            transport.close()

    async def main():
        runtime = core.real_runtime(None)
        node = core.ProcessNode(name, runtime=runtime, creation=1)
        node.admin.add("ping", lambda args: asyncio.sleep(0, "pong"))
        contexts = {"server_ssl": server, "client_ssl": client}
        node.attach(core.Links(runtime, name=name, creation=1, cookie=COOKIE, listener=node, **contexts))
        async with node, core.AdminClient(runtime, name, COOKIE, client_ssl=client) as admin:
            assert await admin.request("ping", None) == "pong"
        network = jepsen_like.FaultyNetwork(runtime.network)
        listening = await network.create_server(Greeter, "127.0.0.1", 0, ssl_context=server)
        reader, writer = await asyncio.open_connection("127.0.0.1", listening.port(), ssl=client)
        assert await reader.read() == b"hello"
        writer.close()
        await writer.wait_closed()
        listening.close()

    with deprecated("tls=", "tls=", "tls="):
        run(main())


@pytest.mark.long
@pytest.mark.parametrize(("complains", "outcome"), [(False, "valid"), (True, "invalid")])
def test_an_old_workload_runs_and_is_judged(monkeypatch, complains, outcome):
    class Writes(jepsen_like.Workload):
        name, doc = "writes", "keys are written"

        def plan(self, stream, nodes, time_s, rate):
            return workloads.planned(stream, nodes, time_s, rate, lambda stream: ("write", "key", 1))

        async def begin(self, stage):
            assert isinstance(stage, jepsen_like.Stage)
            await super().begin(stage=stage)

        async def act(self, stage, node, process, op):
            async def write():
                await stage.sim.node(node).store.txn([], [consensus.Put(b"key", b"1")])
                return "ok", op.value

            return await stage.operation(process, op.f, op.key, op.value, write)

        async def settle(self, stage):
            await workloads.probe(stage, "n1", "key", 5.0, lambda: stage.sim.node("n1").store.get(b"key"))
            if complains:
                stage.surprises.append("something is wrong")

        def check(self, stage):
            return [workloads.no_surprises(stage=stage, checked=len(stage.history))], []

    monkeypatch.setitem(jepsen_like.WORKLOADS, "writes", Writes)
    with deprecated("RunContext", "context=", *["context.surprise"] * complains, "context="):
        record = jepsen_like.run(jepsen_like.RunSpec("writes", nodes=3, faults="none", time_s=1))
    assert {one.outcome for one in record.verdicts if one.checker == "errors"} == {outcome}
