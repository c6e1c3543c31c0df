"""Lock files on real processes. The sessions last an hour, so only a proof of death can end one."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from uuid import uuid4

import psutil
import pytest

from quorate.consensus.lock_files import held_on_machine
from quorate.jepsen_like.real.hosts.processes import delete_lock_files
from tests import servers
from tests.support import run

from .blocking.programs import Programs, until
from .node_in_thread import COOKIE, free_port

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="uses namespaces")]

NODE = """
import asyncio, logging, os, sys, time, quorate
from quorate.core.children.guarded_child import GuardedChild
from tools import say

class Idle(quorate.GenServer):
    pass

async def work():
    open("works", "w").close()
    await asyncio.Event().wait()

pool = quorate.Pool("p", quorate.pools.Subprocess("runner:runner"), max=1, boot_s=120)

@quorate.only_one("commands")
async def commanding(own):
    await (await asyncio.create_subprocess_shell("touch works; cat", stdin=-1)).wait()

@quorate.only_one("calls")
async def calling(own):
    await (await node.pool(pool).start(work))

async def main(name, options):
    global node
    exports = {"commanding": [commanding], "calling": [calling, pool, work]}.get(name, [])
    lifetime_s = 2 if name == "voter" else 3600  # a founder waits that long
    async with quorate.Node(timing=quorate.Timing(session_ttl_s=lifetime_s, request_s=60), weight=len(exports), exports=exports, **eval(options)) as node:
        await node.ready()
        ref = await node.start(Idle)
        claim = name != "voter" and await node.registry.register(name, ref)
        if name == "forking" and not os.fork():
            say("valid in the child:", claim.valid())
            while claim.valid():
                time.sleep(0.01)
            say("no longer valid")
            os._exit(0)
        if name == "guarding":
            GuardedChild(["sh", "-c", "echo guard $PPID; sleep 600"], lambda: 600, grace_s=1, environment={})
        say("ready")
        while line := await asyncio.to_thread(sys.stdin.readline):
            question, name = line.split()
            say(question, "free" if await node.registry.whereis(name) is None else "owned")

if __name__ == "__main__":
    from node import main
    logging.basicConfig()
    asyncio.run(main(*sys.argv[1:]))
"""
ISOLATED = ["unshare", "--map-current-user", "--keep-caps", "--pid", "--mount-proc", "--kill-child"]
SHELL = ["sh", "-c", '"$@"; exit $?', "sh"]
OWN_FOLDER = ["sh", "-c", 'mount -t tmpfs -o mode=700 none /dev/shm/quorate-$(id -u) && exec "$@"', "sh"]


@pytest.fixture
def start(tmp_path):
    if (locks := held_on_machine()) is None:
        pytest.skip("this machine has no folder for lock files")
    locks.release()
    started = []

    def start(owns, *wrapper, **options):
        before = ["-c", "import os, sys; os.execvp(sys.argv[1], sys.argv[1:])", *wrapper, sys.executable]
        arguments = [*(before if wrapper else ()), "node.py", owns, repr(options)]
        started.append(programs.start(*arguments, stdin=subprocess.PIPE))
        started[-1].says("(?m)^ready$")
        return started[-1]

    with Programs(tmp_path) as programs:
        programs.write(node=NODE)
        yield start
    for one in started:
        one.stdin.close()


@pytest.fixture
def url():
    with servers.folder() as folder, servers.postgres(folder) as url:
        yield url


def is_free(node, name):
    question = uuid4().hex
    os.write(node.stdin.fileno(), f"{question} {name}\n".encode())
    return node.says(f"{question} (free|owned)")[1] == "free"


def kill(node):
    node.kill()
    node.wait()


@pytest.mark.nightly
def test_on_postgresql_only_a_death_frees_a_name_even_without_links(start):
    with servers.folder() as folder, servers.postgres(folder) as url:
        options = {"store": url, "topology": "none"}
        kill(start("alone", **options))
        witness = start("witness", **options)
        until(lambda: is_free(witness, "alone"))
        deleted, plain, paused = (start(one, **options) for one in ("deleted", "plain", "paused"))
        assert delete_lock_files([deleted.pid]) == 1
        deleted.says("lock file .* was deleted or changed")
        paused.send_signal(signal.SIGSTOP)
        kill(plain)
        until(lambda: is_free(witness, "plain"))
        assert not is_free(witness, "paused") and not is_free(witness, "deleted")


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["commanding", "calling", "forking"])
def test_the_lease_applies_while_work_may_outlive_the_node(url, start, tmp_path, kind):
    (tmp_path / "runner.py").write_text(
        f"from node import *\nrunner = quorate.Node(store={url!r}, exports=[pool, work])"
    )
    witness, plain, busy = (start(one, store=url) for one in ("witness", "plain", kind))
    if kind == "forking":
        assert busy.says("valid in the child: (True|False)")[1] == "True"
    else:
        until((tmp_path / "works").exists, busy.output)
    runners = psutil.Process(busy.pid).children(recursive=True) if kind == "calling" else []
    kill(busy)
    for one in runners:
        with suppress(psutil.NoSuchProcess):
            one.kill()
    kill(plain)
    until(lambda: is_free(witness, "plain"))
    assert not is_free(witness, kind)
    if kind == "forking":
        until(lambda: "no longer valid" in busy.output())


@pytest.mark.nightly
@pytest.mark.parametrize("store", ["raft", "sqlite", "postgresql"])
def test_a_node_without_quick_takeover_leaves_no_proof_but_is_a_witness(request, start, store, tmp_path):
    if store == "raft":
        voter = f"v@127.0.0.1:{run(free_port())}"
        start("voter", name=voter, cookie=COOKIE, data_dir="v")
        options = {"name": "m@127.0.0.1", "cluster": [voter], "cookie": COOKIE}
    else:
        options = {
            "store": f"sqlite://{tmp_path}/quorate.db"
            if store == "sqlite"
            else request.getfixturevalue("url")
        }
    witness, slow = (start(one, quick_takeover=False, **options) for one in ("witness", "slow"))
    kill(slow)
    kill(start("plain", **options))
    until(lambda: is_free(witness, "plain"))
    assert not is_free(witness, "slow")


def test_on_raft_a_death_counts_only_when_the_guards_have_ended(start):
    name = f"v@127.0.0.1:{run(free_port())}"
    voter = start("voter", name=name, cookie=COOKIE, data_dir="v")
    guarding, plain = (
        start(one, name="m@127.0.0.1", cluster=[name], cookie=COOKIE) for one in ("guarding", "plain")
    )
    guard = psutil.Process(int(guarding.says(r"guard (\d+)\n")[1]))
    guards = [guard.parent(), guard]
    try:
        for one in guards:
            one.suspend()
            until(lambda one=one: one.status() == psutil.STATUS_STOPPED)
        kill(guarding)
        kill(plain)
        until(lambda: is_free(voter, "plain"))
        assert not is_free(voter, "guarding")
    finally:
        for one in reversed(guards):
            one.resume()
    until(lambda: is_free(voter, "guarding"))


def test_a_member_reports_a_death_in_another_namespace_to_a_voter_with_another_folder(start):
    if not shutil.which("unshare") or subprocess.call([*ISOLATED, *OWN_FOLDER, "true"]):
        pytest.skip("this user cannot make namespaces")
    name = f"v@127.0.0.1:{run(free_port())}"
    voter = start("voter", *ISOLATED, *OWN_FOLDER, name=name, cookie=COOKIE, data_dir="v")
    first = start("first", *ISOLATED, name="m@127.0.0.1", cluster=[name], cookie=COOKIE, watchdog=True)
    second = start(
        "second", *ISOLATED, *SHELL, name="m@127.0.0.1", cluster=[name], cookie=COOKIE, watchdog=True
    )
    for one in (first, second):
        one.says("the watchdog of .* cannot help")
    assert not is_free(voter, "first")
    kill(first)
    until(lambda: is_free(voter, "first"))
    assert not is_free(voter, "second")
