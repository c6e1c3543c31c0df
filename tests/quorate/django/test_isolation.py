"""The tests of a Django project have private stores."""

import re
import shutil

import pytest

from tests.docs.pages import ROOT

from .project import FILES, SET_UP, output_of, write
from .test_application import JOBS

pytestmark = pytest.mark.long

TESTS = """
from django.contrib.contenttypes.models import ContentType
from django.test import SimpleTestCase, TestCase
from .entities import Visits
from .urls import cluster

class Counts:
    def test_one(self):
        assert [self.client.get("/add").content for _ in range(2)] == [b"1", b"2"]
        assert cluster.run(jobs_of(cluster.node)) == []

    def test_two(self):
        assert self.client.get("/add").content == b"1"

    async def test_async(self):
        assert (await self.async_client.get("/place")).content.isdigit()

async def jobs_of(node):
    return [one for one in node.exports.exported if one.__name__ == "poll"]

class Simple(Counts, SimpleTestCase):
    pass

class WithRows(Counts, TestCase):
    def test_an_entity_is_in_the_transaction_of_the_test(self):
        ContentType.objects.create(app_label="made", model="row")
        assert cluster.entity(Visits, "a").within(60).call(Visits.rows) == [1, 1]
"""
FUNCTIONS = """
import pytest, quorate
from shop.entities import Visits
from shop.urls import cluster

@pytest.fixture
def visited():
    cluster.entity(Visits, "a").within(60).call(Visits.add)

@pytest.mark.parametrize("again", range(2))
def test_visit(visited, again):
    assert cluster.entity(Visits, "a").within(60).call(Visits.add) == 2

def test_a_node_of_the_test_keeps_its_store(tmp_path):
    with quorate.start(store=f"sqlite://{tmp_path}/own.db") as own:
        own.ready()
    assert (tmp_path / "own.db").exists()
"""
WITH_START = {
    "shop/apps.py": """
        from django.apps import AppConfig
        class Shop(AppConfig):
            name = "shop"
            def ready(self):
                from . import node
    """,
    "shop/node.py": """
        import pathlib, quorate
        from . import entities, jobs
        cluster = quorate.start(exports=[jobs.poll, entities.Visits, entities.Place], store=pathlib.Path.cwd() / "shop.db.quorate")
    """,
    "shop/urls.py": FILES["shop/urls.py"].replace("quorate.django", ".node"),
}
RUNNER = """
import sys
from django.test.runner import DiscoverRunner
sys.exit(DiscoverRunner().run_tests(["shop"]))
"""
PYTEST = "python -m pytest -p pytest_quorate -p no:cacheprovider -s"


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("set_up", "command"),
    [
        ("application", "python manage.py test"),
        ("application", "python manage.py test --parallel 2"),
        ("application", f"{PYTEST} --ds settings shop/tests.py test_functions.py"),
        ("application", "python runner.py"),
        ("start", "python manage.py test"),
        ("start", "python spawn.py test --parallel 2"),
        ("start", f"{PYTEST} --ds settings shop/tests.py test_functions.py"),
        ("start", f"{PYTEST} -p no:django test_functions.py"),
    ],
)
def test_each_test_has_its_own_entities_and_no_jobs(tmp_path, set_up, command):
    spawn = "import multiprocessing; multiprocessing.set_start_method('spawn', force=True)\n"
    files = {"shop/tests.py": TESTS, "test_functions.py": FUNCTIONS, "runner.py": SET_UP + RUNNER}
    files |= {"conftest.py": SET_UP} if "no:django" in command else {}
    if set_up == "start":
        write(tmp_path, files | WITH_START, "INSTALLED_APPS.remove('quorate.django')")
    else:
        write(tmp_path, files)
    (tmp_path / "spawn.py").write_text(spawn + (tmp_path / "manage.py").read_text())
    output = output_of(command, tmp_path)
    assert "Ran 7 tests" in output or " passed" in output
    assert "the loop runs" not in output and "Traceback" not in output and "are gone" not in output
    assert ("call quorate.start() in its module or in conftest.py" in output) == (set_up == "start")
    assert not list(tmp_path.glob("*.quorate*"))


def test_no_test_sees_entities_from_before_it_or_starts_a_runner(tmp_path):
    tests = """
        from quorate import ConfigError
        from .jobs import model, pool
        from django.test import TestCase
        from quorate.django import cluster
        from .entities import Visits

        class Tests(TestCase):
            @classmethod
            def setUpTestData(cls):
                cluster.entity(Visits, "home").within(60).call(Visits.add)

            def test(self):
                assert self.client.get("/add").content == b"1"
                with self.assertRaisesRegex(ConfigError, "Call the function directly"):
                    cluster.pool(pool).run(model)
    """
    write(
        tmp_path, {"shop/tests.py": tests, "shop/jobs.py": JOBS}, "DATABASES['default']['NAME'] = ':memory:'"
    )
    assert "not in setUpTestData" in output_of("python manage.py test", tmp_path)


AFTERWARDS = """
import atexit
from django.test.runner import DiscoverRunner
from django.test.utils import setup_test_environment, teardown_test_environment
from shop.entities import Visits
from shop.urls import cluster

def add(when):
    try:
        print(when, cluster.entity(Visits, "late").within(60).call(Visits.add))
    except RuntimeError as error:
        print(when, error)

class Runner(DiscoverRunner):
    def teardown_test_environment(self):
        super().teardown_test_environment()
        add("in the runner:")

atexit.register(add, "at exit:")
for _ in range(2):
    setup_test_environment()
    add("set up:")
    teardown_test_environment()
    add("torn down:")
Runner().run_tests(["shop"])
add("after the runner:")
"""


@pytest.mark.nightly
@pytest.mark.parametrize("set_up", ["application", "start"])
def test_calls_are_refused_once_a_script_has_torn_the_test_environment_down(tmp_path, set_up):
    files = {"script.py": SET_UP + AFTERWARDS}
    if set_up == "start":
        write(tmp_path, files | WITH_START, "INSTALLED_APPS.remove('quorate.django')")
    else:
        write(tmp_path, files)
    output = output_of("python script.py", tmp_path)
    assert re.findall(r"^([a-z ]+): \d$", output, re.MULTILINE) == ["set up", "set up", "in the runner"]
    refused = re.findall(r"^([a-z ]+): .*nothing was sent.*new shell", output, re.MULTILINE)
    assert refused == ["torn down", "torn down", "after the runner"]
    assert "at exit: this node is stopped" in output and "Traceback" not in output
    assert set_up == "start" or not list(tmp_path.glob("*.quorate*"))


def test_the_example_passes_its_test(tmp_path):
    shutil.copytree(ROOT / "examples/web/django_site", tmp_path, dirs_exist_ok=True)
    assert "Ran 1 test" in output_of("python manage.py test", tmp_path)
