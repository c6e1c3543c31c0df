"""Plain `def` functions under `quorate.start`, in the programs that call it."""

import signal

import pytest

from .programs import Programs, is_free, until

pytestmark = pytest.mark.long

SCRIPT = """
    import os, signal, subprocess, sys
    import pathlib, quorate
    from tools import *

    @quorate.only_one("poller")
    def poll(own):
        hold()
        if not os.fork():  # it shares the lock
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            say(later(), own.state)
            wait()
            os._exit(0)
        try:
            wait()
        finally:
            own.checkpoint("saved")

    node = quorate.start(exports=[poll], store=pathlib.Path.cwd() / "quorate.db", preset="wan")
    WORDS = "begins with"

    def later():
        return WORDS

    node.ready()
    say("the script goes on")
    wait()
"""


@pytest.mark.nightly
def test_a_script_without_a_guard_hands_over_only_when_its_grandchild_is_dead(programs: Programs) -> None:
    programs.write(script=SCRIPT)
    first = programs.start("script.py")
    first.says("begins with None")
    second = programs.start("script.py")
    second.says("the script goes on")
    first.terminate()
    second.says("begins with")
    assert second.output().count("the script goes on") == 1
    assert "TWO OWNERS" not in second.output()
    second.kill()
    until(lambda: is_free(programs.folder / "lock"))


def test_a_paused_node_loses_its_child_and_starts_another_when_it_wakes(programs: Programs) -> None:
    programs.write(script=SCRIPT.replace('"wan"', '"lan"'))
    node = programs.start("script.py")
    node.says("begins with")
    node.send_signal(signal.SIGSTOP)
    until(lambda: is_free(programs.folder / "lock"))
    node.send_signal(signal.SIGCONT)
    node.says("(?s)begins with.*begins with None")
    assert "TWO OWNERS" not in node.output()


SETTINGS = """
    INSTALLED_APPS = ["django.contrib.contenttypes"]
    DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}
    LOGGING = {
        "version": 1,
        "disable_existing_loggers": False,
        "formatters": {"own": {"format": "shop's log: %(message)s, for %(quorate_name)s"}},
        "handlers": {"own": {"class": "logging.StreamHandler", "formatter": "own"}},
        "loggers": {"jobs": {"handlers": ["own"], "level": "INFO", "propagate": False}},
    }
"""
JOBS = """
    import logging
    import quorate
    from django.contrib.contenttypes.models import ContentType
    from django.db import connection

    @quorate.every(0.1)
    def report():
        fresh = connection.connection is None
        ContentType.objects.create(app_label="shop", model=ContentType.objects.count())
        logging.getLogger(__name__).info("%d rows, fresh %s", ContentType.objects.count(), fresh)
"""
MANAGE = """
    import os
    from django.core.management import BaseCommand, execute_from_command_line
    os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
    execute_from_command_line(["manage.py", "migrate"])

    class Command(BaseCommand):
        def handle(self, **options):
            import pathlib, jobs, quorate
            quorate.start(exports=[jobs.report], store=pathlib.Path.cwd() / "quorate.db", preset="wan").wait()

    Command().run_from_argv(["manage.py", "jobs"])
"""


def test_a_job_has_djangos_orm_and_logging(programs: Programs) -> None:
    pytest.importorskip("django")
    programs.write(settings=SETTINGS, jobs=JOBS, manage=MANAGE)
    site = programs.start("manage.py")
    site.says("shop's log: 4 rows, fresh True, for jobs.report")
    assert site.output().count(": 3 rows") == 1


WORKER = """
    import pathlib, quorate
    from tools import *

    @quorate.only_one("poller")
    def poll(own):
        hold()
        say("polls")
        wait()

    def start(**_):
        quorate.start(exports=[poll], store=pathlib.Path.cwd() / "quorate.db", preset="wan")
"""
HOSTS = {
    "gunicorn": ("start(); app = print", "--workers 2 --timeout 300 --bind unix:socket web:app"),
    "uvicorn": (
        "start(); app = lambda scope: None",
        "--workers 2 --timeout-worker-healthcheck 300 --lifespan off --uds socket web:app",
    ),
    "celery": (
        (
            "import celery.signals; celery.signals.worker_process_init.connect(start); "
            "app = celery.Celery(broker='memory://'); app.conf.worker_proc_alive_timeout = 300"
        ),
        "-A web worker --concurrency 2",
    ),
}


@pytest.mark.nightly
@pytest.mark.parametrize("host", HOSTS)
def test_a_loop_runs_in_a_worker_and_ends_with_it(host: str, programs: Programs) -> None:
    pytest.importorskip(host)
    line, arguments = HOSTS[host]
    programs.write(web=f"{WORKER}\n    {line}")
    server = programs.start("-m", host, *arguments.split())
    server.says("polls")
    server.terminate()
    server.wait(90)
    until(lambda: is_free(programs.folder / "lock"))
    assert "TWO OWNERS" not in server.output()


CALLER = """
    import pathlib, quorate
    from tools import *

    from dataclasses import dataclass

    @dataclass
    class Count:
        n: int = 0

    class Counter(quorate.Durable[Count]):
        def add(self):
            self.state.n += 1
            return self.state.n

    @quorate.every(0.1)
    def count():
        n = cluster.entity(Counter, "a").within(60).call(Counter.add)
        say("counted", n, "as", *map(cluster.node.exports.name_of, cluster.node.exports.servers().values()))

    cluster = quorate.start(exports=[count, Counter], store=pathlib.Path.cwd() / "quorate.db", preset="wan")
    cluster.wait()
"""


@pytest.mark.parametrize(("line", "module"), [("main.py", "main"), ("-m shop.main", "shop.main")])
def test_a_job_calls_an_entity_of_the_main_script(line: str, module: str, programs: Programs) -> None:
    (programs.folder / "shop").mkdir()
    programs.write(**{module.replace(".", "/"): CALLER})
    said = programs.start(*line.split()).says(r"(counted \d+ as|ConfigError:) .*\n")[0]
    assert {f"{module}.count", f"{module}.Counter"} <= set(said.split()), said
