"""`Subprocess` and `quorate runner`, on real processes."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager

import pytest

import quorate
from quorate.cli import main as quorate_command
from quorate.cli.runner_command import application_node
from quorate.core import ConfigError, real_runtime
from quorate.node import runner_node
from quorate.pools import BootFailed, Command, Launch, Orders, Pool, RunnerLost, Subprocess, keeper
from quorate.pools.orders import VARIABLE
from tests.ports import free_ports
from tests.support import run

from . import application
from .machine import PATIENCE_S, ROOT, machine_in

ORDERS = Orders("work", "work-1-a", boot_s=PATIENCE_S)
LAUNCH = Launch(ORDERS.id, "work-1", "work", "", ORDERS.environment())
SQLITE = {"store": "sqlite://~/quorate.db"}


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setenv(application.SETTINGS, json.dumps(SQLITE))
    monkeypatch.setenv("HOME", str(tmp_path))
    with machine_in(tmp_path, monkeypatch) as machine:
        yield machine
    sys.modules.pop("shop", None)


@asynccontextmanager
async def reports():
    """A port, and a queue with the first line and both ends of each connection to it."""
    arrived, writers = asyncio.Queue(), []

    async def accept(reader, writer):
        writers.append(writer)
        arrived.put_nowait(((await reader.readline()).decode().strip(), reader, writer))

    async with await asyncio.start_server(accept, "127.0.0.1") as server:
        try:
            yield server.sockets[0].getsockname()[1], arrived
        finally:
            for writer in writers:
                writer.close()


async def voter_names():
    runtime = real_runtime()
    ports = await free_ports(runtime.network, runtime.entropy, 3)
    return [f"v{number}@127.0.0.1:{port}" for number, port in enumerate(ports)]


# -- the application's node ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "text",
    [
        "node = quorate.Node(**given)",
        "node = lambda: quorate.Node(**given)",
        "node = quorate.start(owns=True, **given); node.ready(); node.wait(); assert not node.owns",
        "node = quorate.asgi.lifespan(**given)",
        "node = quorate.asgi.WithNode(print, **given)",
        "import starlette.applications as web; node = web.Starlette(lifespan=quorate.asgi.lifespan(**given))",
        "import fastapi; node = fastapi.FastAPI(lifespan=quorate.asgi.lifespan(**given))\n"
        + "node.include_router(fastapi.APIRouter())\n" * 2,
        "import fastapi; node = fastapi.FastAPI()\n"
        + "node.include_router(fastapi.APIRouter(lifespan=quorate.asgi.lifespan(**given)))",
    ],
)
def test_each_way_to_have_a_node_leads_to_it_and_opens_nothing(machine, monkeypatch, text):
    monkeypatch.setenv(VARIABLE, LAUNCH.environment[VARIABLE])
    (machine.directory / "shop.py").write_text(f"import quorate\ngiven = {SQLITE}\n{text}")
    assert isinstance(application_node("shop:node"), quorate.Node)
    assert not list(machine.directory.glob("quorate.db*"))


@pytest.mark.parametrize(
    ("text", "cure"),
    [
        ("node = 1", "Name a Node"),
        ("import fastapi; node = fastapi.FastAPI(); node.include_router(fastapi.APIRouter())", "Name a Node"),
        ("async def node(): pass", "plain function"),
        ("async def main(): pass\nquorate.run(main())", "__main__"),
        ("raise SystemExit(0)", "__main__"),
        (f"node = quorate.start(**{SQLITE}); node.health()", "__main__"),
    ],
)
def test_a_module_without_a_usable_node_is_refused_with_the_cure(machine, monkeypatch, text, cure):
    monkeypatch.setenv(VARIABLE, LAUNCH.environment[VARIABLE])
    (machine.directory / "shop.py").write_text(f"import quorate\n{text}")
    with pytest.raises(ConfigError, match=cure):
        application_node("shop:node")


def test_a_runner_cannot_join_a_store_in_memory():
    with pytest.raises(ConfigError, match="Give it a database"):
        run(runner_node(quorate.Node(store="memory", cookie=application.COOKIE), ORDERS))


def test_a_runner_joins_a_voter_without_its_port_directory_or_roles(tmp_path):
    async def main():
        name = (await voter_names())[0]
        given = {"cookie": application.COOKIE, "data_dir": tmp_path, "roles": ["web"], "version": "2"}
        async with (
            quorate.Node(name, **given) as voter,
            await runner_node(quorate.Node(name, **given), ORDERS) as runner,
        ):
            await runner.ready()
            assert runner.name.startswith(f"{ORDERS.id}@127.0.0.1:")
            assert runner.store.status().voters == (voter.name,)
            async with asyncio.timeout(PATIENCE_S):
                changed = asyncio.Event()
                voter.monitor_members(lambda *_: changed.set())
                while not (found := [one for one in voter.members() if one.node == runner.name]):
                    changed.clear()
                    await changed.wait()
            assert (list(found[0].roles), found[0].version) == (["quorate-runner"], "2")

    run(main())


@pytest.mark.parametrize(
    ("allowed", "name"), [("web@*", "web@10.0.0.7:0"), ("work-*@*", "work-1-a@10.0.0.7:0"), (None, None)]
)
def test_a_runner_takes_a_name_that_its_certificate_allows(tmp_path, capsys, allowed, name):
    assert quorate_command(["certs", "make", allowed or "web@10.0.0.1:9101", "--dir", str(tmp_path)]) == 0
    tls = quorate.TLS(*capsys.readouterr().out.split()[1::2])
    own = "work-0@10.0.0.1" if allowed == "work-*@*" else "web@10.0.0.1:9101"
    making = runner_node(quorate.Node(own, tls=tls, store=f"sqlite://{tmp_path}/q.db"), ORDERS, "10.0.0.7")
    if name is None:
        with pytest.raises(ConfigError, match=r"quorate://work-1-\*@\*"):
            run(making)
    else:
        assert run(making).name == name


@pytest.mark.long
def test_the_program_of_a_runner_loads_no_parser():
    program = "import sys, quorate.cli.runner_command; assert not {'typer', 'rich'} & {*sys.modules}"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_command_refuses_to_run_without_a_pool(capsys):
    assert quorate_command(["runner", "app:node"]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert "A pool starts its runners itself" in line


@pytest.mark.long
def test_a_runner_that_finds_no_cluster_exits_and_founds_none(machine):
    orders = Orders("work", "work-1-a", boot_s=3).environment()
    command = [sys.executable, "-m", "quorate", "runner", f"{application.__name__}:node"]
    done = subprocess.run(command, env=os.environ | orders, capture_output=True, text=True, check=False)
    assert done.returncode == 3, done.stderr
    assert done.stderr.splitlines()[-1].startswith("quorate: the runner work-1-a exits: ")
    machine.wait_until_only()


# -- the back end ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("node", ["app", "app.py:node", ":node", "app:", quorate.Node])
def test_subprocess_needs_a_module_and_a_name(node):
    with pytest.raises(ConfigError, match='"app:node"'):
        Subprocess(node)


def test_a_directory_that_others_can_write_is_refused(tmp_path):
    backend = Subprocess("app:node", directory=tmp_path)
    assert run(backend.list("work-1")) == []
    next(tmp_path.iterdir()).chmod(0o777)
    with pytest.raises(ConfigError, match="no other can write"):
        run(backend.list("work-1"))


def test_only_stale_files_of_dead_runners_are_swept(machine):
    backend = Subprocess("app:node", directory=machine.directory)
    run(backend.list("work-1"))
    (folder,) = machine.directory.glob("quorate-runners-*")
    os.mkfifo(folder / "work-1-a")
    for name in ("work-1-a.log", "work-1-b.log"):
        (folder / name).write_text("failed")
    for name in ("work-1-a", "work-1-a.log"):
        os.utime(folder / name, (0, 0))
    assert run(backend.list("work-1")) == []
    assert machine.files() == [folder / "work-1-b.log"]


STUBBORN = """
import os, signal, socket
if "QUORATE_CHILD" not in os.environ:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    test = socket.create_connection(("127.0.0.1", int(os.environ["PORT"])))
    print(("x" * 999 + "\\n") * 3000 + "the end")
    test.sendall(b"here\\n")
signal.pause()
"""
STARTER = """
import asyncio, os, sys
from quorate.pools import *
orders = Orders("work", "work-1-a", boot_s=100).environment()
backend = Subprocess("shop:node", env={"PORT": sys.argv[1]}, grace_s=0.1, directory=".")
asyncio.run(backend.start(Launch("work-1-a", "work-1", "work", "", orders)))
os.kill(os.getpid(), 9)
"""


@pytest.mark.long
@pytest.mark.parametrize("end", ["stop", "keeper killed"])
def test_a_runner_outlives_its_starter_and_another_process_ends_it(machine, end):
    (machine.directory / "shop.py").write_text(STUBBORN)
    backend = Subprocess("shop:node", directory=machine.directory)

    async def main():
        async with reports() as (port, arrived), asyncio.timeout(PATIENCE_S):
            command = [sys.executable, "-c", STARTER, str(port)]
            # This returns only if the runner holds none of the starter's pipes.
            await asyncio.to_thread(subprocess.run, command, capture_output=True)
            _, reader, _ = await arrived.get()
            assert (await backend.list("work-1"), await backend.list("work-2")) == ([LAUNCH.id], [])
            while not (await backend.output(LAUNCH.id)).endswith("the end"):  # noqa: ASYNC110 -- a file has no events
                await asyncio.sleep(0.01)
            assert max(one.stat().st_size for one in machine.files()) <= keeper.LOG_BYTES
            if end == "stop":
                await backend.stop(LAUNCH.id)
            else:
                machine.runner(LAUNCH.id).parent().kill()
            assert await reader.read() == b""
            await backend.stop(LAUNCH.id)
            assert await backend.list("work-1") == []

    run(main())
    machine.wait_until_only()
    assert machine.files() == []


# -- whole pools -----------------------------------------------------------------------------------------


@pytest.mark.long
def test_a_runner_that_fails_at_import_gives_the_caller_the_end_of_its_output(machine, capfd):
    (machine.directory / "shop.py").write_text("print('loading the model')\nraise OSError('no GPU here')")

    async def main():
        work = application.pool("shop:node")
        async with application.node(work) as node:
            await node.ready()
            with pytest.raises(BootFailed, match=r"(?s)loading the model.*line 2.*no GPU here"):
                await node.pool(work).run(application.directory)

    run(main())
    machine.wait_until_only()
    assert "] loading the model" in capfd.readouterr().err


@pytest.mark.long
def test_a_script_uses_its_pool_and_leaves_nothing(machine):
    (machine.directory / "shop.py").write_text(
        "import pathlib, quorate\n"
        "def square(x): return x * x\n"
        "work = quorate.Pool('work', quorate.pools.Subprocess('__main__:cluster', directory='.'), idle_s=0.5, boot_s=15)\n"
        "cluster = quorate.start(exports=[work, square], store=pathlib.Path.cwd() / 'quorate.db')\n"
        "if __name__ == '__main__': print(cluster.pool(work).run(square, 7))\n"
    )
    done = subprocess.run([sys.executable, "shop.py"], capture_output=True, text=True, check=False)
    assert done.stdout == "49\n", done.stderr
    machine.wait_until_only()
    assert machine.files() == []


@pytest.mark.long
@pytest.mark.nightly
def test_sigterm_lets_the_work_of_a_runner_finish(machine):
    async def main():
        work = application.pool()
        async with application.node(work) as node, reports() as (port, arrived), asyncio.timeout(PATIENCE_S):
            await node.ready()
            pool = node.pool(work)
            assert await pool.run(application.directory) == str(machine.directory)
            call = asyncio.ensure_future(pool.run(application.held, port))
            id, _, writer = await arrived.get()
            machine.runner(id).terminate()
            while (id, "draining") not in [(one.id, one.stage) for one in (await pool.status()).runners]:  # noqa: ASYNC110 -- as an operator does
                await asyncio.sleep(0.05)
            writer.close()
            assert await call == id
            await asyncio.to_thread(machine.wait_until_only)

    run(main())
    assert machine.files() == []


@pytest.mark.long
def test_commands_end_with_cancelled_work_and_otherwise_with_the_runner(machine):
    async def main():
        work = Pool("work", application.pool().backend, max=1, idle_s=60, boot_s=60)
        async with application.node(work) as node, reports() as (port, arrived), asyncio.timeout(PATIENCE_S):
            await node.ready()
            pool = node.pool(work)
            await pool.run(application.commands, port, waits=False)
            _, kept, _ = await arrived.get()
            task = await pool.start(application.commands, port)
            _, cancelled, _ = await arrived.get()
            task.cancel()
            assert await cancelled.read() == b""
            await pool.run(application.directory)
            assert not kept.at_eof()
            (runner,) = (await pool.status()).runners
            machine.runner(runner.id).terminate()
            assert await kept.read() == b""

    run(main())


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("end", ["finished", "killed", "second SIGTERM"])
def test_sigterm_to_each_process_loses_no_detached_work_and_a_loss_keeps_the_log(machine, end):
    async def main():
        work = application.pool()
        async with application.node(work) as node, reports() as (port, arrived), asyncio.timeout(PATIENCE_S):
            await node.ready()
            pool = node.pool(work)
            await pool.detach(application.held, port)
            id, _, writer = await arrived.get()
            runner = machine.runner(id)
            for process in [runner.parent(), runner, *runner.children(recursive=True)]:
                process.terminate()
            while (id, "draining") not in [(one.id, one.stage) for one in (await pool.status()).runners]:  # noqa: ASYNC110 -- as an operator does
                await asyncio.sleep(0.05)
            {"finished": writer.close, "killed": runner.kill, "second SIGTERM": runner.terminate}[end]()
            while (await pool.status()).runners:  # noqa: ASYNC110 -- as an operator does
                await asyncio.sleep(0.05)

    run(main())
    machine.wait_until_only()
    logs = [one.read_text() for one in machine.files() if one.suffix == ".kept"]
    if end == "finished":
        assert machine.files() == []
    else:
        assert ("signal 9" if end == "killed" else "held was stopped before its end") in logs[0]


PLATFORM = """
import os, pathlib, subprocess, sys
verb, name, *rest = sys.argv[1:]
if verb == "run":  # as on another machine, only the arguments carry the orders
    del os.environ["QUORATE_RUNNER"]
    with open(name + ".pod", "w") as log:
        subprocess.Popen(["env", *rest], stdout=log, stderr=log)
elif verb == "delete":
    os.rename(name + ".pod", name + ".deleted")
else:
    print("NAME", *[f"pod/{one.stem}" for one in pathlib.Path().glob(name + "*.pod")], sep="\\r\\n")
"""


@pytest.mark.long
def test_three_commands_run_a_pool(machine):
    tool = [sys.executable, "-S", "-c", PLATFORM]
    runner = [sys.executable, "-m", "quorate", "runner", f"{application.__name__}:node"]
    backend = Command(
        start=[*tool, "run", "{id}", "{env}", *runner],
        stop=[*tool, "delete", "{id}"],
        list=[*tool, "get", "{group}"],
    )

    async def main():
        work = Pool("work", backend, idle_s=0.5)
        async with application.node(work) as node, asyncio.timeout(PATIENCE_S):
            await node.ready()
            assert await node.pool(work).run(application.directory) == str(machine.directory)
            while (await node.pool(work).status()).runners:  # noqa: ASYNC110 -- as an operator does
                await asyncio.sleep(0.05)

    run(main())
    machine.wait_until_only()
    (log,) = machine.directory.glob("*.deleted")
    assert log.read_text().endswith("exits: the pool needs it no more\n")


@asynccontextmanager
async def hosts(each):
    """Nodes in processes of their own, by their names."""
    command = [sys.executable, "-m", application.__name__]
    started = [
        await asyncio.create_subprocess_exec(*command, json.dumps(own), stdout=subprocess.PIPE)
        for own in each
    ]
    try:
        yield {(await one.stdout.readline()).decode().strip(): one for one in started}
    finally:
        for one in started:
            if one.returncode is None:
                one.kill()
            await one.communicate()


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("store", ["sqlite", "voters"])
def test_a_pool_goes_from_0_to_4_to_0_while_its_manager_and_a_runner_are_killed(machine, monkeypatch, store):
    async def main():
        each, own = [{}, {}], {"weight": 0}
        if store == "voters":
            names = await voter_names()
            each = [{"name": name, "data_dir": name[:2]} for name in names]
            own |= {"name": "caller@127.0.0.1", "data_dir": None}
            # A runner finds the arguments of the first voter.
            monkeypatch.setenv(application.SETTINGS, json.dumps({"voters": names} | each[0]))
        work = application.pool()
        async with (
            asyncio.timeout(100),
            hosts(each) as nodes,
            application.node(work, **own) as node,
            reports() as (port, arrived),
        ):
            await node.ready()
            pool = node.pool(work)
            assert (await pool.status()).runners == ()
            calls = [asyncio.ensure_future(pool.run(application.held, port)) for _ in range(5)]
            busy = {id: ends for id, *ends in [await arrived.get() for _ in range(4)]}
            assert len(busy) == 4

            nodes[(await pool.status()).manager].kill()
            victim, (reader, _) = busy.popitem()
            assert arrived.empty()
            machine.runner(victim).kill()
            assert await reader.read() == b""

            id, *ends = await arrived.get()  # the fifth call, on a runner of the next manager
            assert id not in [victim, *busy]
            busy[id] = ends
            assert {one.id for one in (await pool.status()).runners} == set(busy)
            for _, writer in busy.values():
                writer.close()
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert sorted(one for one in results if isinstance(one, str)) == sorted(busy)
            assert [type(one) for one in results if not isinstance(one, str)] == [RunnerLost]

            await asyncio.to_thread(machine.wait_until_only, [one.pid for one in nodes.values()])
            while (await pool.status()).runners:  # noqa: ASYNC110 -- as an operator does
                await asyncio.sleep(0.05)

    run(main())
    assert machine.files() == []


DJANGO_JOBS = """
import os
from django.contrib.sessions.models import Session
import pathlib, quorate

def count():
    return Session.objects.count()

async def nested():
    return (await quorate.current_runner().pools())[0].name

pool = quorate.Pool("p", quorate.pools.Subprocess("shop.work:cluster", directory=os.getcwd()), idle_s=1)
cluster = quorate.start(exports=[pool, count, nested], store=pathlib.Path.cwd() / "pool.db")
"""
DJANGO_CALLER = """
import os, time, django
os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
django.setup()
from shop.work import cluster, count, nested, pool
print(cluster.pool(pool).run(count), cluster.pool(pool).run(nested))
while cluster.pool(pool).status().runners:
    time.sleep(0.1)
"""


@pytest.mark.long
@pytest.mark.nightly
def test_a_runner_sets_django_up_before_it_imports_the_models(machine):
    shutil.copytree(ROOT / "examples/web/django_site", machine.directory, dirs_exist_ok=True)
    (machine.directory / "shop/work.py").write_text(DJANGO_JOBS)
    for arguments in (["manage.py", "migrate"], ["-c", DJANGO_CALLER]):
        done = subprocess.run(
            [sys.executable, *arguments], capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        assert done.returncode == 0, done.stderr
    assert "0 p" in done.stdout.splitlines()


def test_the_node_of_the_application_says_how_to_reach_that_of_the_runner(machine):
    with pytest.raises(RuntimeError, match=r"not open: .*quorate.current_runner\(\)"):
        application_node(f"{application.__name__}:node").members()
