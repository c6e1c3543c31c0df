"""`import quorate` and `quorate --help` load only what is used, and every name is there at its first use."""

import ast
import importlib
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

import quorate


def fresh(program, stdin=b""):
    """Run a program in a new interpreter, and return the modules that it has loaded."""
    program += "\nimport sys; print(); print(*sys.modules)"
    ran = subprocess.run([sys.executable, "-c", program], input=stdin, capture_output=True, check=False)
    assert ran.returncode == 0, ran.stderr.decode()
    return set(ran.stdout.decode().splitlines()[-1].split())


def ours(modules):
    return {name for name in modules if name.partition(".")[0] == "quorate"}


def test_importing_and_listing_the_package_loads_none_of_its_parts():
    loaded = fresh(
        "import quorate\n"
        "assert {'Node', 'sim_test', 'core'} <= set(dir(quorate)) and 'Reply' not in dir(quorate)\n"
        "assert not hasattr(quorate, 'Nothing')"
    )
    assert ours(loaded) == {"quorate", "quorate.aliases"}
    assert not loaded & {"asyncio", "ssl", "msgpack"}


def test_help_loads_neither_the_library_nor_the_parser():
    loaded = fresh("from quorate.cli import main; assert main(['--help']) == 0")
    assert ours(loaded) == {"quorate", "quorate.aliases", "quorate.cli", "quorate.cli.overview"}
    assert not loaded & {"asyncio", "typer", "rich"}


@pytest.mark.long
def test_a_name_of_core_loads_only_core():
    loaded = fresh("from quorate import GenServer")
    assert {name.split(".")[1] for name in ours(loaded) - {"quorate"}} == {"aliases", "core", "lazy"}


def test_each_name_is_what_type_checkers_take_it_for():
    tree = ast.parse(Path(quorate.__file__).read_text())
    typed = next(one for one in tree.body if isinstance(one, ast.If))
    homes = {alias.name: "." * line.level + line.module for line in typed.body for alias in line.names}
    assert {*homes, "Reply"} == set(quorate.__all__)
    for name, home in homes.items():
        assert getattr(quorate, name) is getattr(importlib.import_module(home, "quorate"), name), name


@pytest.mark.long
@pytest.mark.parametrize(
    "program",
    [
        "from quorate.core.servers.gen_server import GenServer; GenServer.asker",
        "from quorate.consensus.storage.datadir import DataDir; DataDir.cluster",
        "from quorate.registry import Registry; Registry.register.__signature__.parameters['lost']",
        "from quorate import *; assert Reply is CallerError; Node.add_admin; sim_test",
        "import quorate; quorate.core.Node; quorate.consensus.Lane; quorate.monitoring.checks.health",
    ],
)
def test_old_names_and_submodules_are_there_however_they_are_reached(program):
    assert "quorate.core" in fresh(program)


@pytest.mark.long
def test_a_pickle_opens_in_a_program_that_has_imported_nothing():
    program = (
        "import pickle, sys; config, kind = pickle.load(sys.stdin.buffer)\n"
        "assert config.signal_buffer_bytes == config.high_water_bytes\n"
        "import quorate; assert kind is quorate.Durable"
    )
    assert "quorate.registry" in fresh(program, pickle.dumps((quorate.LinkConfig(), quorate.Durable)))


@pytest.mark.long
def test_threads_use_their_first_names_concurrently():
    loaded = fresh(
        "import quorate, sys; from concurrent.futures import ThreadPoolExecutor\n"
        "sys.setswitchinterval(1e-5)\n"
        "names = 'connect Durable NoQuorum Node always GenServer Vitals registry'.split()\n"
        "found = list(ThreadPoolExecutor(len(names)).map(lambda name: getattr(quorate, name), names))\n"
        "assert found == [getattr(quorate, name) for name in names] and quorate.Node.add_admin"
    )
    assert "quorate.client" in loaded
