"""A frequent `def` job is forked for each run, and holds no process in between."""

import gzip
import os
import re
import signal
import sys
from contextlib import suppress

import psutil
import pytest

from .programs import until

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a template"),
]

MAIN = """
    import asyncio, logging, sys
    import pathlib, quorate
    from importlib import import_module
    logging.basicConfig(level="INFO", format="%(message)s")
    jobs = [one for name in sys.argv[1:] for one in vars(import_module(name)).values() if hasattr(one, "_quorate_schedule")]

    async def serve():
        async with quorate.Node(store=pathlib.Path.cwd() / "quorate.db", exports=jobs):
            await asyncio.Event().wait()

    quorate.run(serve())
"""
HEAD = """
    import logging, os, subprocess, threading, quorate
    from tools import *
    say("imports", __name__, os.getpid())
"""
HOLDER = """
    @quorate.every(1.1)
    def holder():
        hold()
        subprocess.Popen(["sleep", "300"], start_new_session=True, pass_fds=[lock()])
        say("holds", os.getpid())
        wait()

    def lock():
        fd = os.open("grandchild", os.O_CREAT | os.O_RDWR)
        fcntl.flock(fd, fcntl.LOCK_EX)
        return fd
"""


def family(program):
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(program.pid).children(recursive=True)
    return []


def lives(process):
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


def runs(program, job, count):
    """The processes of the first runs of a job."""
    until(lambda: program.output().count(f"{job} runs in") >= count, program.output)
    return re.findall(rf"{job} runs in (\d+)", program.output())[:count]


@pytest.mark.nightly
def test_jobs_share_one_import_and_hold_no_process_between_their_runs(programs):
    job = """
    log = logging.getLogger(__name__)
    @quorate.every(2)
    def job(own):
        own.checkpoint((own.state or 0) + 1)
        log.info("%s runs in %d for %s, time %d", __name__, os.getpid(), os.environ["QUORATE_OWNER"], own.state)
    """
    programs.write(main=MAIN, one=HEAD + job, two=HEAD + job)
    node = programs.start("main.py", "one", "two")
    assert len({*runs(node, "one", 2), *runs(node, "two", 2)}) == 4
    node.says(r"two runs in \d+ for two.job, time 2")
    until(lambda: len(family(node)) == 3)  # the template, and its guard and backstop
    assert len(set(re.findall(r"imports \w+ (\d+)", node.output()))) == 2  # the node and the template
    assert node.output().count("imports") == 4
    left = family(node)
    node.terminate()
    assert node.wait(90) == 0 and not any(one.is_running() for one in left)
    assert not re.search("Traceback|keeps its process", node.output())


def test_a_setting_of_a_library_lasts_to_the_next_run(programs):
    job = """
    import gettext
    @quorate.every(1.1)
    def job():
        print("finds", gettext.textdomain(), flush=True)
        gettext.textdomain("shop")
    """
    programs.write(main=MAIN, app=HEAD + job)
    programs.start("main.py", "app").says("finds shop")


def test_a_sigterm_from_elsewhere_is_logged_with_the_way_to_end_a_job(programs):
    job = """
    import signal
    @quorate.every(1.1)
    def job():
        signal.raise_signal(signal.SIGTERM)
        say("goes on")
    """
    programs.write(main=MAIN, app=HEAD + job)
    node = programs.start("main.py", "app")
    node.says("ignores a SIGTERM .* use `quorate pause`, or SIGKILL")
    node.says("goes on")


def test_a_job_keeps_the_process_in_which_it_has_left_something(programs):
    jobs = """
    seen = set()
    @quorate.every(1.1)
    def remembers(at):
        seen.add(at)
        say("remembers runs in", os.getpid())
    @quorate.every(1.1)
    def threads():
        threading.Thread(target=wait, daemon=True).start()
        say("threads runs in", os.getpid())
    @quorate.every(1.1)
    def detaches():
        os.system("sleep 300 &")
        say("detaches runs in", os.getpid())
    """
    programs.write(main=MAIN, app=HEAD + jobs)
    node = programs.start("main.py", "app")
    for job, why in (
        ("remembers", "changes seen"),
        ("threads", "leaves the thread"),
        ("detaches", "leaves a process"),
    ):
        assert len(set(runs(node, job, 2))) == 1
        node.says(f"the job app.{job} keeps its process between its runs, because it {why}")


@pytest.mark.nightly
def test_a_module_that_cannot_be_forked_gets_interpreters_and_the_others_go_on(programs):
    job = """
    @quorate.every(1.1)
    def job(): say(__name__, "runs in", os.getpid())
    """
    programs.write(
        main=MAIN,
        plain=HEAD + "    logging.getLogger('x').addHandler(logging.FileHandler('x.log'))" + job,
        threaded=HEAD + "    threading.Thread(target=wait, name='poller', daemon=True).start()" + job,
        opened=HEAD + "    file = open('out', 'a')" + job,
    )
    node = programs.start("main.py", "plain", "threaded", "opened")
    assert [len(set(runs(node, name, 2))) for name in ("plain", "threaded", "opened")] == [2, 1, 1]
    node.says("because the import of threaded starts the thread 'poller'")
    node.says(r"because the import of opened leaves \S+/out open")
    assert "Traceback" not in node.output()


@pytest.mark.nightly
def test_what_a_fork_would_repeat_or_lose_is_as_in_an_interpreter_of_its_own(programs):
    programs.write(
        main=MAIN,
        dice=HEAD
        + """
    import random
    DICE = random.Random()
    @quorate.every(1.1)
    def one(): say("drew", DICE.random())
    @quorate.every(1.1)
    def two(): say("drew", DICE.random())
    """,
        batch=HEAD
        + """
    import atexit
    rows = []
    atexit.register(lambda: rows and say("flushed"))
    @quorate.every(1.1)
    def job(): rows.append(say("batch runs in", os.getpid()))
    """,
        writer=HEAD
        + """
    import gzip
    file = None
    @quorate.every(1.1)
    def job():
        global file
        file = file or gzip.open("out.gz", "wt")
        file.write("line")
        say("writer runs in", os.getpid())
    """,
    )
    node = programs.start("main.py", "dice", "batch", "writer")
    for job in ("batch", "writer"):
        runs(node, job, 2)
    until(lambda: node.output().count("drew") >= 4, node.output)
    node.terminate()
    assert node.wait(90) == 0
    drawn = re.findall(r"drew (\S+)", node.output())
    assert len(set(drawn)) == len(drawn) and "flushed" in node.output()
    assert gzip.decompress((programs.folder / "out.gz").read_bytes()).startswith(b"lineline")


@pytest.mark.nightly
@pytest.mark.parametrize(("failure", "timeout_s"), [("raise PermissionError", 60), ("wait()", 2)])
def test_after_a_failed_run_the_module_is_imported_again(programs, failure, timeout_s):
    job = f"""
    STALE = not os.path.exists("rotated")
    @quorate.every(1.1, timeout_s={timeout_s})
    def job():
        open("rotated", "w").close()
        if STALE:
            {failure}
        say("job runs in", os.getpid())
    @quorate.every(1.1)
    def other(): ...  # it keeps the template
    """
    programs.write(main=MAIN, app=HEAD + job)
    assert runs(programs.start("main.py", "app"), "job", 1)


@pytest.mark.nightly
@pytest.mark.parametrize(
    "fault", ["the node is paused", "the node is killed", "the template is killed", "both guards are killed"]
)
def test_a_fork_ends_with_all_that_it_has_started(programs, fault):
    programs.write(main=MAIN, app=HEAD + HOLDER)
    node = programs.start("main.py", "app")
    fork = psutil.Process(int(node.says(r"holds (\d+)\n")[1]))
    guard, backstop, template = fork.parents()[:3]
    started = fork.children()
    if fault == "both guards are killed":
        victims = [
            (one.pid, number) for number in (signal.SIGSTOP, signal.SIGKILL) for one in (backstop, guard)
        ]
        started = []  # it has left the process group, which is all that the kernel kills
    else:
        victims = [
            (
                template.pid if "template" in fault else node.pid,
                signal.SIGSTOP if "paused" in fault else signal.SIGKILL,
            )
        ]
    for process, number in victims:
        os.kill(process, number)
    until(lambda: not any(lives(one) for one in (fork, *started)))
    if "template" in fault:
        until(lambda: node.output().count("holds") == 2, node.output)
    assert "TWO OWNERS" not in node.output()
