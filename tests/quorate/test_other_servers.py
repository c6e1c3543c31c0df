"""`quorate.start` under gevent and uWSGI, on the real servers."""

import http.client
import os
import re
import signal
import sys
import time
from contextlib import closing

import pytest

import quorate
from tests.support import run

from .node_in_thread import free_port
from .test_launchers import APP, get, gunicorn, running

pytestmark = pytest.mark.long

WSGI = """
def application(environ, respond):
    respond("200 OK", [])
    return [f"{os.getpid()} {cluster.owns} {place.call(Place.process_id)}".encode()]
"""
# A thread in the master is common, as that of an error reporter is. uWSGI's workers do not learn that it is gone.
# This one sleeps. One that waits for a lock makes Python itself crash now and then: see `WAITING_THREADS`.
THREAD = "import time; threading.Thread(target=time.sleep, args=[3600], daemon=True).start()\n"
# Python notes a wait for a lock on the thread's stack, which a worker's new threads reuse or free. After a fork that
# Python was not told of, the release of another lock follows that note. Here, each request does so.
WAITING_THREADS = """
import time

for _ in range(8):
    threading.Thread(target=threading.Event().wait, daemon=True).start()
answer = application

def application(environ, respond):
    locks = [threading.Lock() for _ in range(2000)]
    for lock in locks:
        lock.acquire()
        lock.acquire(timeout=1e-5)
    together = threading.Barrier(8)
    threads = [threading.Thread(target=together.wait) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for lock in locks:
        lock.release()
    return answer(environ, respond)
"""
# A worker's first thread gets the stack and the `ident` of the master's.
POSTFORK = f"""
import uwsgidecorators

@uwsgidecorators.postfork
def start_again():
    {THREAD}
    say("forked")
"""
LOST_THREADS = "uWSGI has forked this process while other threads ran"
NO_HANDOVER = "uWSGI would end a busy worker without a handover"
GRACEFUL_HOOK = "unix_signal:15 gracefully_kill_them_all"
GRACEFUL = f"--hook-master-start '{GRACEFUL_HOOK}'"
IGNORING_HOOK = "unix_signal:15 getpid"
RECONCILES = APP.replace(
    "    @quorate.idempotent",
    """    def take_over(self, state): ...
    def hand_over(self): ...
    def reconcile(self, parked): ...

    @quorate.idempotent""",
)
PATCH = "from gevent import monkey; monkey.patch_all()\n"


def uwsgi(port, options="", sigterm=GRACEFUL):
    return (
        f"{sys.prefix}/bin/pyuwsgi --http-socket 127.0.0.1:{port} --processes 2 --enable-threads --need-app {sigterm} "
        f"--module app {options}"
    )


def answers_of_workers(server, port):
    """Wait until both workers have answered, and return the word that each has put after its process id."""
    pages = {}

    def both_have_answered():
        if page := get(port).split():
            pages[page[0]] = page[1]
        return len(pages) == 2

    server.until(both_have_answered)
    return list(pages.values())


@pytest.mark.nightly
@pytest.mark.parametrize(
    "command",
    [
        gunicorn("app -k gevent", 0),
        gunicorn("app -k gevent --preload", 0),
        "python -m celery -A app worker -P gevent",
    ],
)
def test_under_gevent_an_owner_is_refused_with_the_cure(tmp_path, command):
    celery = "import celery; app = celery.Celery('app', broker='memory://')" if "celery" in command else ""
    (tmp_path / "app.py").write_text(APP + WSGI + celery)
    with running(command, tmp_path) as server:
        assert server.exit_code() != 0
        assert re.search("gevent has patched this process.*-k gthread.*owns=False", server.output())


@pytest.mark.nightly
@pytest.mark.parametrize(
    "program",
    [
        PATCH
        + APP.replace("preset=", "owns=False, preset=")
        + "say('started'); place.call(Place.process_id)",
        PATCH
        + "import quorate; print('started')\nwith quorate.connect(store='sqlite:///nowhere/q.db'): pass",
        APP + "place.call(Place.process_id); say('started')\n" + PATCH + "place.call(Place.process_id)",
    ],
    ids=["caller", "client", "patched later"],
)
def test_under_gevent_a_call_is_refused_with_the_cure(tmp_path, program):
    (tmp_path / "app.py").write_text(program)
    with running("python -u app.py", tmp_path) as script:
        assert script.exit_code() == 1
        assert re.search("started\n.*gevent has patched this process", script.output(), re.DOTALL)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("options", "warnings"),
    [("--master", 2), ("--master --threads 2", 2), ("--master --lazy-apps", 0)],
)
def test_the_workers_of_uwsgi_own_and_hand_over(tmp_path, options, warnings):
    hooks = POSTFORK * (options == "--master")
    (tmp_path / "app.py").write_text(APP + WSGI + THREAD + hooks)
    port = run(free_port())
    with running(uwsgi(port, options), tmp_path) as server:
        assert answers_of_workers(server, port) == ["True", "True"]
        assert server.output().count(LOST_THREADS) == warnings
        if hooks:
            server.says("forked", 2)
        assert server.terminate() == 0
        assert "handed over" in server.output()
        assert "Segmentation" not in server.output() and "Traceback" not in server.output()


@pytest.mark.nightly
@pytest.mark.parametrize(
    "cure", ["--lazy-apps", "--py-call-uwsgi-fork-hooks", "--py-call-uwsgi-fork-hooks --threads 2"]
)
def test_each_cure_for_the_threads_of_uwsgis_master_keeps_its_workers_alive(tmp_path, cure):
    (tmp_path / "app.py").write_text(APP + WSGI + WAITING_THREADS)
    port = run(free_port())
    with running(uwsgi(port, f"--master {cure}"), tmp_path) as server:
        assert answers_of_workers(server, port) == ["True", "True"]
        assert server.terminate() == 0
        assert "handed over" in server.output()
        assert not re.search(f"Segmentation|Traceback|Fatal|{LOST_THREADS}", server.output())


def test_a_worker_of_uwsgi_warns_and_serves_although_a_lost_thread_holds_the_log(tmp_path):
    program = """
import logging, time

logging.basicConfig(level=logging.WARNING)
holds = threading.Event()

def hold():
    logging.root.handlers[0].acquire()
    holds.set()
    time.sleep(3600)

threading.Thread(target=hold, daemon=True).start()
holds.wait()

def application(environ, respond):
    respond("200 OK", [])
    return [f"{os.getpid()} serves".encode()]
"""
    (tmp_path / "app.py").write_text(APP + program)
    port = run(free_port())
    with running(uwsgi(port, "--master"), tmp_path) as server:
        assert answers_of_workers(server, port) == ["serves", "serves"]
        assert server.output().count(LOST_THREADS) == 2


def test_threads_that_have_ended_in_the_master_of_uwsgi_are_left_alone(tmp_path):
    """They are not joined. In a worker, `is_alive` would try that, and crash."""
    program = """
import time

together = threading.Barrier(8)
ended = [threading.Thread(target=together.wait) for _ in range(8)]
for thread in ended:
    thread.start()
while threading.active_count() > 1:
    time.sleep(0.01)
"""
    (tmp_path / "app.py").write_text(APP + WSGI + program + POSTFORK)
    port = run(free_port())
    with running(uwsgi(port, "--master"), tmp_path) as server:
        assert answers_of_workers(server, port) == ["True", "True"]
        assert not re.search(f"Segmentation|Traceback|{LOST_THREADS}", server.output())


@pytest.mark.parametrize("thread", [THREAD, ""], ids=["a thread", "no thread"])
def test_a_lazy_worker_of_uwsgi_reads_stacks_unless_its_master_had_threads(tmp_path, thread):
    program = """
from concurrent.futures import ThreadPoolExecutor
from quorate.core.host.loop_monitor import frames_of

with ThreadPoolExecutor() as other:
    say("reads stacks:", bool(other.submit(frames_of, threading.get_ident()).result()))
"""
    (tmp_path / "shared.py").write_text("import threading\n" + thread)
    (tmp_path / "app.py").write_text(APP + WSGI + program)
    command = uwsgi(run(free_port()), "--master --lazy-apps --pythonpath . --shared-import shared")
    with running(command, tmp_path) as server:
        assert server.says(r"reads stacks: (\w+)", 2) == [str(not thread)] * 2
        assert server.output().count(LOST_THREADS) == (2 if thread else 0)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("options", "cure"),
    [
        ("--master --die-on-term", GRACEFUL_HOOK),
        ("--master " + GRACEFUL.replace(":15", ":1"), GRACEFUL_HOOK),
        ("--master " + GRACEFUL.replace("master-start", "pre-app"), GRACEFUL_HOOK),
        (GRACEFUL, "master = true"),
    ],
    ids=["no hook", "another signal", "another hook", "no master"],
)
def test_a_uwsgi_whose_workers_cannot_hand_over_is_refused_with_the_cure(tmp_path, options, cure):
    (tmp_path / "app.py").write_text(APP + WSGI)
    with running(uwsgi(run(free_port()), options, sigterm=""), tmp_path) as server:
        assert server.exit_code() != 0
        assert re.search(f"ConfigError.*{NO_HANDOVER}.*{cure}", server.output())


def test_a_class_that_replies_before_its_save_also_needs_the_hook_of_the_workers(tmp_path):
    (tmp_path / "app.py").write_text(RECONCILES + WSGI)
    port = run(free_port())
    with running(uwsgi(port, "--master --processes 1"), tmp_path) as server:
        refusal = f"ConfigError.*changes of place.*`hook-accepting = {IGNORING_HOOK}`"
        server.says(refusal)
        assert get(port) == ""
        server.says(refusal, 2)


@pytest.mark.nightly
@pytest.mark.parametrize("to_all", [False, True], ids=["to the master", "to all processes"])
@pytest.mark.parametrize("options", ["--master", "--master --threads 2 --lazy-apps"])
def test_a_worker_of_uwsgi_that_is_in_a_request_at_sigterm_hands_over(tmp_path, options, to_all):
    program = """
import time

def application(environ, respond):
    say("busy", place.call(Place.process_id))
    while "Gracefully killing" not in open("log").read():
        time.sleep(0.01)
    respond("200 OK", [])
    return [b"done"]
"""
    (tmp_path / "app.py").write_text((RECONCILES if to_all else APP) + program)
    options += f" --hook-accepting '{IGNORING_HOOK}'" * to_all
    port = run(free_port())
    with (
        running(uwsgi(port, f"{options} --processes 1"), tmp_path) as server,
        closing(http.client.HTTPConnection("127.0.0.1", port)) as connection,
    ):
        server.says("spawned uWSGI worker 1")
        connection.request("GET", "/")
        [worker] = server.says(r"busy (\d+)")
        if to_all:
            os.kill(int(worker), signal.SIGTERM)
        assert server.terminate() == 0
        assert "handed over" in server.output() and NO_HANDOVER not in server.output()


@pytest.mark.parametrize(("thread", "warnings"), [(THREAD, 2), ("", 0)], ids=["a thread", "no thread"])
def test_a_client_warns_of_the_threads_of_uwsgis_master_once_in_each_worker(tmp_path, thread, warnings):
    program = """
import os, threading, quorate

def application(environ, respond):
    for _ in range(2):
        with quorate.connect(store="sqlite://" + os.path.abspath("q.db")):
            pass
    respond("200 OK", [])
    return [f"{os.getpid()} connected".encode()]
"""
    (tmp_path / "app.py").write_text(program + thread)
    with quorate.start(store=f"sqlite://{tmp_path}/q.db") as cluster:
        cluster.ready()
    port = run(free_port())
    with running(uwsgi(port, "--master --threads 2", sigterm="--die-on-term"), tmp_path) as server:
        assert answers_of_workers(server, port) == ["connected", "connected"]
        assert server.output().count(LOST_THREADS) == warnings
        assert NO_HANDOVER not in server.output()


@pytest.mark.nightly
def test_uwsgi_runs_a_blocking_job_without_a_request_also_after_a_reload(tmp_path):
    job = "import os, quorate\n@quorate.every(0.5)\ndef job(own): print('runs with', own.fence, flush=True)\n"
    start = "quorate.start(exports=[job], store='sqlite://' + os.path.abspath('q.db'), preset='wan'); application = print"
    (tmp_path / "app.py").write_text(job + start)
    command = uwsgi(run(free_port()), "--master --touch-workers-reload app.py")
    with running(command, tmp_path) as server:
        before = server.says(r"runs with (\d+)")[-1]
        os.utime(tmp_path / "app.py", (0, time.time() + 60))
        server.until(lambda: server.says(r"runs with (\d+)")[-1] != before)
        assert server.terminate() == 0


def test_a_call_in_the_master_of_uwsgi_is_refused_with_the_cure(tmp_path):
    (tmp_path / "app.py").write_text(APP + WSGI + "place.call(Place.process_id)")
    with running(uwsgi(run(free_port()), "--master"), tmp_path) as server:
        assert server.exit_code() != 0 and "set uWSGI's option lazy-apps" in server.output()
