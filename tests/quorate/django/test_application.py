"""`"quorate.django"` in `INSTALLED_APPS`, in real programs."""

import pytest

from tests.quorate.node_in_thread import free_port
from tests.quorate.test_launchers import get, running
from tests.support import run

from .project import SET_UP, output_of, write

pytestmark = pytest.mark.long

JOBS = """
import os
from django.apps import apps
from django.contrib.contenttypes.models import ContentType
from django.utils.functional import SimpleLazyObject
import quorate
from quorate.django import cluster
from .entities import Visits, say

lazy = SimpleLazyObject(lambda: 1 / 0)

@quorate.cron("* * * * * *")
def report(at):
    say("report in", at.tzinfo, cluster.owns, cluster.entity(Visits, "job").within(60).call(Visits.add) > 0)

@quorate.cron("* * * * * *", tz="UTC")
async def check(at):
    say("check in", at.tzinfo, await cluster.entity(Visits, "job").acall(Visits.add) > 0)

def model():
    return ContentType.__name__

pool = quorate.Pool("p", quorate.pools.Subprocess("quorate.django:cluster", directory=os.getcwd()), idle_s=1)
exports = [model]
"""


@pytest.mark.nightly
def test_a_worker_runs_what_the_applications_have_and_scripts_only_call(tmp_path):
    script = """
from quorate.django import cluster
from shop.jobs import model, pool
print(cluster.pool(pool).run(model), cluster.owns)
while cluster.pool(pool).status().runners:
    cluster.wait(0.1)
"""
    write(tmp_path, {"shop/jobs.py": JOBS, "script.py": SET_UP + script})
    with running("python manage.py quorate worker", tmp_path) as worker:
        worker.says("report in Asia/Tokyo False True")
        worker.says("check in UTC True")
        assert "shop.jobs.report" in output_of("python manage.py quorate jobs --json", tmp_path)
        assert "ContentType False" in output_of("python script.py", tmp_path)
        worker.terminate()


def test_the_node_starts_after_the_last_application_is_ready(tmp_path):
    config = """
        from django.apps import AppConfig
        from quorate.django import cluster
        class Shop(AppConfig):
            name = "shop"
            def ready(self):
                print("in ready:", cluster.owns)
    """
    script = "import wsgi; from quorate.django import cluster; print('after:', cluster.owns)"
    write(tmp_path, {"shop/apps.py": config, "script.py": script})
    assert "in ready: False\nafter: True" in output_of("python -u script.py", tmp_path).replace(
        "the loop runs\n", ""
    )


def test_an_unknown_server_owns_from_its_first_request(tmp_path):
    server = """
from wsgiref.simple_server import make_server
from django.core.handlers.wsgi import WSGIHandler
server = make_server("127.0.0.1", 0, WSGIHandler())
print("port", server.server_port, flush=True)
server.serve_forever()
"""
    write(tmp_path, {"server.py": SET_UP + server})
    with running("python server.py", tmp_path) as program:
        [port] = program.says(r"port (\d+)")
        assert not (tmp_path / "shop.db.quorate").exists()
        assert get(int(port), "/add") == "1"
        program.says("the loop runs")


def test_async_views_call_and_uvicorns_workers_hand_over(tmp_path):
    write(tmp_path)
    port = run(free_port())
    with running(f"python -m uvicorn asgi:application --port {port} --workers 2", tmp_path) as server:
        server.says("the loop runs")
        server.says("startup complete", 2)
        assert get(port, "/place").isdigit() and get(port, "/add") == "1"
        server.terminate()
        assert "handed over" in server.output()


@pytest.mark.nightly
def test_a_celery_worker_owns_or_refuses_gevent(tmp_path):
    app = """
        import os, celery
        os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
        app = celery.Celery("shop", broker="memory://")
    """
    write(tmp_path, {"tasks.py": app})
    with running("python -m celery -A tasks worker -c 1", tmp_path) as worker:
        worker.says("the loop runs")
        assert worker.terminate() == 0
    assert "gevent has patched" in output_of("python -m celery -A tasks worker -P gevent", tmp_path, 1)


@pytest.mark.nightly
def test_only_a_server_refuses_another_database(tmp_path):
    write(tmp_path, settings="DATABASES = {}")
    output_of("python manage.py check", tmp_path)
    assert 'QUORATE = {"store": ' in output_of("python wsgi.py", tmp_path, 1)


def test_mistakes_in_the_set_up_name_their_cure(tmp_path):
    early = "import quorate\n@quorate.cron('0 3 * * *')\ndef job(): ...\n"
    write(tmp_path, {"script.py": early + SET_UP}, settings="QUORATE = {'STORE': 'memory'}")
    output = output_of("python script.py", tmp_path, 1)
    assert "runs in UTC and not in Asia/Tokyo" in output and "unknown key 'STORE'" in output
