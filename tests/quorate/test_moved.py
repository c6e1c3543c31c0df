"""The folders that have moved keep their released paths, and their classes keep their names."""

import importlib
import pickle
import pkgutil
import subprocess
import sys

import pytest

import quorate
from quorate.core.values.default_names import default_name
from quorate.core.values.moved import FOLDERS
from quorate.core.values.text import type_name
from quorate.registry.singletons.shards.merge_message import MergeRefused
from quorate.registry.state.models.unstorable import StateTooLarge
from quorate.registry.state.stores.port import RowRefused


@pytest.mark.parametrize(("old", "new"), FOLDERS.items())
def test_an_old_path_leads_to_the_same_module(old, new):
    files = [found.name for found in pkgutil.iter_modules(importlib.import_module(new).__path__)]
    assert files
    for file in files:
        module = importlib.import_module(f"{old}.{file}")
        assert module is sys.modules[f"{new}.{file}"]
        assert module.__spec__.name == f"{new}.{file}"


@pytest.mark.parametrize(
    "program",
    [
        "from quorate.registry.states.sqlite import SqliteStates",
        "from quorate.registry.states import sqlite; sqlite.SqliteStates",
        "import quorate.registry.durable.entry as entry; entry.DurableCell",
        "import quorate; quorate.registry.shards.site.HostConfig",
        "from quorate.registry.objects.durable import Durable",
    ],
)
@pytest.mark.long
def test_each_form_of_import_works_first_and_is_silent(program):
    subprocess.run([sys.executable, "-W", "error", "-c", program], check=True)


def test_a_module_that_never_existed_is_missing_under_the_name_that_was_asked_for():
    with pytest.raises(ModuleNotFoundError, match=r"quorate\.registry\.states\.nothing"):
        importlib.import_module("quorate.registry.states.nothing")


def test_errors_and_exports_keep_the_names_that_other_nodes_know():
    assert type_name(RowRefused) == "quorate.registry.states.port.RowRefused"
    assert type_name(MergeRefused) == "quorate.registry.shards.merge_message.MergeRefused"
    assert default_name(quorate.Refused) == "quorate.registry.outbox.refusals.Refused"
    assert default_name(quorate.Durable) == "quorate.registry.objects.durable.Durable"
    assert quorate.RemoteError(type_name(StateTooLarge), "").outcome == "yes"


def test_a_pickle_with_a_released_path_loads():
    assert pickle.loads(b"cquorate.registry.states.port\nStateWrite\n.") is quorate.registry.StateWrite
