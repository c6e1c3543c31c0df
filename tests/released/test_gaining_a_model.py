"""What release 0.7.0 has stored for a `Durable` without a model opens in a class with one.

That is values, tables, names that no field can have, reminders, kept replies, an outbox, and a checkpoint from its time as a `Singleton`.
"""

import json
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests import servers
from tests.quorate.durable.stores import test_databases

from .code import ROOT, Running, node_names, source_of

SEVENTH = "c604209c"
HERE = Path(__file__).parent


def options_for(setup, folder, voter, running):
    raft = {"voters": [voter], "data_dir": str(folder / "data")}
    match setup:
        case "raft":  # its reminders are in the coordination store
            return raft
        case "raft with states":
            return raft | {"states": "voters"}
        case "sqlite with states":
            return {"store": f"sqlite://{folder}/store.db", "states": f"sqlite://{folder}/states.db"}
        case _:
            return {"store": test_databases.start(setup, folder, running)}


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(240)
@pytest.mark.parametrize("setup", ["raft", "raft with states", "sqlite", "sqlite with states", "postgres"])
def test_everything_is_found(setup, tmp_path, tmp_path_factory):
    """With a database as the store, the new node joins while the old one runs."""
    old, (a, b) = source_of(SEVENTH, tmp_path_factory), node_names("ab")

    def start(name, source, program, *arguments):
        (cwd := tmp_path / program).mkdir(exist_ok=True)
        shutil.copy(HERE / "carts.py", cwd)
        shutil.copy(HERE / f"{program}.py", cwd / "program.py")
        node = Running(name, [json.dumps(options), *arguments], source, cwd)
        running.callback(node.kill)
        assert Path(node.line()).is_relative_to(source)
        return node

    with servers.folder() as folder, ExitStack() as running:
        options = options_for(setup, folder, a, running)
        former = start(a, old, "carts_without_model", "former")
        former.ask("make checkpoints")
        former.stop()
        writer = start(a, old, "carts_without_model")
        writer.ask("fill")
        if "store" in options:
            reader = start(b, ROOT, "carts_with_model")
            reader.ask("meet")
            writer.stop()
        else:
            writer.stop()
            reader = start(a, ROOT, "carts_with_model")
        reader.ask("check")
        reader.stop()
