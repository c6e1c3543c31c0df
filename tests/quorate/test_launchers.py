"""`quorate.start` in real programs: scripts, multiprocessing, gunicorn, Django, Flask and Celery."""

import http.client
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest

from tests import servers
from tests.docs.pages import ROOT, shell
from tests.support import run

from .node_in_thread import free_port

PATIENCE_S = 60.0
APP = """
import asyncio, os, signal, sys, threading
import pathlib, quorate

def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\\n").encode())

class Place(quorate.Singleton[None], name="place"):
    @quorate.idempotent
    def process_id(self):
        return os.getpid()

    async def terminate(self, reason):
        await asyncio.to_thread(say, "handed over" if reason == "saved" else f"ended: {reason}")

cluster = quorate.start(exports=[Place], store=pathlib.Path.cwd() / "quorate.db", preset="wan")
place = cluster.entity(Place, "one").within(60)
"""


class Program:
    def __init__(self, process: "subprocess.Popen[str]", log: Path) -> None:
        self.process = process
        self.output = log.read_text

    def until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while True:
            runs = self.process.poll() is None
            if condition():
                return
            assert runs and time.monotonic() < deadline, self.output()
            time.sleep(0.05)

    def says(self, pattern: str, times: int = 1) -> list[str]:
        self.until(lambda: len(re.findall(pattern, self.output())) >= times)
        return re.findall(pattern, self.output())

    def exit_code(self) -> int:
        self.until(lambda: self.process.poll() is not None)
        return self.process.returncode

    def terminate(self) -> int:
        self.process.terminate()
        return self.exit_code()


@contextmanager
def running(command: str, folder: Path) -> Iterator[Program]:
    (folder / "log").write_text("")
    with shell(f"unset DATABASE_URL; exec {command} >> log 2>&1", folder) as process:
        yield Program(process, folder / "log")


def get(port: int, path: str = "/") -> str:
    """The page, or nothing if the request has failed."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
    with closing(connection), suppress(OSError, http.client.HTTPException):
        connection.request("GET", path)
        with connection.getresponse() as response:
            return response.read().decode() if response.status == 200 else ""
    return ""


def gunicorn(app: str, port: int) -> str:
    return f"python -m gunicorn {app} --workers 2 --bind 127.0.0.1:{port}"


@pytest.mark.long
def test_a_script_hands_over_at_its_end_while_thread_pools_still_work(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP + "place.call(Place.process_id)")
    with running("python -W error app.py", tmp_path) as script:
        assert script.exit_code() == 0
        assert "handed over" in script.output() and "Traceback" not in script.output()


@pytest.mark.long
def test_sigterm_hands_over_and_then_ends_the_process(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP + "say('runs', place.call(Place.process_id)); cluster.wait()")
    with running("python app.py", tmp_path) as script:
        script.says("runs")
        assert script.terminate() == -signal.SIGTERM
        assert "handed over" in script.output()


@pytest.mark.long
@pytest.mark.parametrize("first", [True, False])
def test_a_handler_of_the_program_decides_what_sigterm_does(tmp_path: Path, first: bool) -> None:
    handler = """
import signal
def handle(*args):
    if callable(before):
        before(*args)
    say("handled")
before = signal.signal(signal.SIGTERM, handle)
"""
    end = "signal.raise_signal(signal.SIGTERM); place.call(Place.process_id); sys.exit(7)"
    (tmp_path / "app.py").write_text((handler + APP if first else APP + handler) + end)
    with running("python app.py", tmp_path) as script:
        assert script.exit_code() == 7, script.output()
        assert script.says("handled|handed over") == ["handled", "handed over"]


@pytest.mark.long
@pytest.mark.nightly
def test_children_of_multiprocessing_call_and_do_not_own(tmp_path: Path) -> None:
    main = """
def work():
    say("child", place.call(Place.process_id), cluster.owns)

if __name__ == "__main__":
    import multiprocessing
    for method in ("fork", "spawn", "forkserver", "fork"):
        child = multiprocessing.get_context(method).Process(target=work)
        child.start()
        child.join()
        place.call(Place.process_id)
"""
    (tmp_path / "app.py").write_text(APP + main)
    with running("python app.py", tmp_path) as script:
        assert script.says(r"child (\d+ \w+)", 4) == [f"{script.process.pid} False"] * 4
        assert script.exit_code() == 0


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("store", ["postgres", "raft"])
def test_a_forked_child_calls_with_the_other_stores(tmp_path: Path, store: str) -> None:
    main = """
import multiprocessing
for _ in range(2):
    child = multiprocessing.get_context("fork").Process(target=lambda: say("child", place.call(Place.process_id)))
    child.start()
    child.join()
"""
    with ExitStack() as stack:
        if store == "raft":
            where = f"name='a@127.0.0.1:{run(free_port())}', data_dir='data'"
        else:
            where = f"store={stack.enter_context(servers.postgres(stack.enter_context(servers.folder())))!r}"
        (tmp_path / "app.py").write_text(
            APP.replace('store=pathlib.Path.cwd() / "quorate.db", preset="wan"', where) + main
        )
        script = stack.enter_context(running("python app.py", tmp_path))
        assert script.says(r"child (\d+)", 2) == [str(script.process.pid)] * 2


@pytest.mark.long
def test_preloaded_workers_own_and_their_master_does_not_also_after_a_reload(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP + "say('master owns:', cluster.owns); application = print")
    (tmp_path / "gunicorn.conf.py").write_text(
        "def post_worker_init(worker):\n    import app\n    app.say('worker owns:', app.cluster.owns)"
    )
    with running(gunicorn("app --preload", run(free_port())), tmp_path) as server:
        server.says("worker owns: True", 2)
        server.process.send_signal(signal.SIGHUP)
        server.says("worker owns: True", 4)
        assert server.says(r"master owns: (\w+)") == ["False"]
        assert server.terminate() == 0


@pytest.mark.long
def test_a_celery_worker_owns_and_its_pool_calls(tmp_path: Path) -> None:
    tasks = """
import celery.signals
app = celery.Celery("app", broker="memory://")
celery.signals.worker_process_shutdown.connect(lambda **_: say("last call", place.call(Place.process_id)), weak=False)
say("owns at import:", cluster.owns)

@app.task
def work():
    say("child", place.call(Place.process_id), cluster.owns)

@celery.signals.worker_ready.connect
def send(**_):
    work.delay()
    work.delay()
"""
    (tmp_path / "app.py").write_text(APP + tasks)
    with running("python -m celery -A app worker -c 1 --max-tasks-per-child 1", tmp_path) as worker:
        assert worker.says(r"child (\d+ \w+)", 2) == [f"{worker.process.pid} False"] * 2
        worker.says(r"last call \d+")
        assert "has died" not in worker.output()
        worker.terminate()
        assert "owns at import: False" in worker.output() and "handed over" in worker.output()


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(
    ("command", "owners"),
    [("routes", ["False"]), ("run -p 0", ["True"]), ("run -p 0 --debug", ["False", "True"])],
)
def test_of_the_commands_of_flask_only_the_server_owns(
    tmp_path: Path, command: str, owners: list[str]
) -> None:
    (tmp_path / "app.py").write_text(
        APP + "import flask; app = flask.Flask('app'); say('owns:', cluster.owns)"
    )
    with running(f"python -m flask {command}", tmp_path) as flask:
        assert flask.says(r"owns: (\w+)", len(owners)) == owners


@pytest.mark.long
@pytest.mark.nightly
def test_the_flask_example_runs_its_loop_and_its_job_through_a_reload(tmp_path: Path) -> None:
    shutil.copy(ROOT / "examples/web/flask_app.py", tmp_path)
    port = run(free_port())
    with running(gunicorn("flask_app:app", port), tmp_path) as server:
        server.until(lambda: "Hello" in get(port))
        server.says("report for")
        before = server.says(r"polls with fence (\d+)")[-1]
        server.process.send_signal(signal.SIGHUP)
        server.until(lambda: server.says(r"polls with fence (\d+)")[-1] != before)
        assert server.terminate() == 0
        fences = server.says(r"polls with fence (\d+)")
        assert fences == sorted(fences, key=int)


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("how", ["", "--preload", "runserver"])
def test_the_django_example_runs_its_job_and_counts_in_each_worker(tmp_path: Path, how: str) -> None:
    shutil.copytree(ROOT / "examples/web/django_site", tmp_path, dirs_exist_ok=True)
    with running("python manage.py migrate", tmp_path) as command:
        assert command.exit_code() == 0, command.output()
    assert not (tmp_path / "shop.db.quorate").exists()
    port, develops = run(free_port()), how == "runserver"
    visits: list[tuple[str, str]] = []

    def all_workers_have_counted() -> bool:
        visits.extend(re.findall(r"visit (\d+) in worker (\d+)", get(port, "/home")))
        return len({worker for _, worker in visits}) >= (1 if develops else 2)

    serve = (
        f"python manage.py runserver {port}"
        if develops
        else gunicorn(f"shop.wsgi {how} --max-requests 50", port)
    )
    with running(serve, tmp_path) as server:
        server.says("cleared 0 sessions")
        server.until(all_workers_have_counted)
        counts = [int(count) for count, _ in visits]
        assert counts == sorted(set(counts))
        assert server.terminate() == 0


@pytest.mark.long
def test_a_node_closes_in_a_process_without_a_standard_input(tmp_path: Path) -> None:
    """Celery's embedded beat is such a process."""
    script = "import os, quorate\nos.close(0)\nwith quorate.start(store=f'sqlite://{os.getcwd()}/q.db') as node: node.ready()"
    (tmp_path / "app.py").write_text(script)
    with running("python app.py", tmp_path) as program:
        assert program.process.wait(PATIENCE_S) == 0
