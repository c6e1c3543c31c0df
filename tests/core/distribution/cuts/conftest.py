import subprocess
from pathlib import Path

import pytest

from tests.core.erlang import missing

from .erlang_nodes import SOURCE


@pytest.fixture(scope="session")
def compiled(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the compiled `cut_node.erl`."""
    if (why := missing()) is not None:
        pytest.skip(why)
    folder = tmp_path_factory.mktemp("cut_node")
    subprocess.run(["erlc", "-o", folder, SOURCE], check=True)
    return folder
