"""A workspace under the test's own directory, so that no sweep meets the runs of other tests."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.jepsen_like.real.hosts import workspace as workspaces


@pytest.fixture
def workspace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[workspaces.Workspace]:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(workspaces, "_is_in_memory", lambda path: False)
    with workspaces.Workspace() as workspace:
        yield workspace
