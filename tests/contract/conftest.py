"""Applies to every test of this folder.

Each runs on the built-in store. A fixed share also runs on the store in a database, and with `CONTRACT_SQL=all` each does.
"""

import os
from zlib import crc32

import pytest

from tests.registry.conftest import no_bugs_in_the_log

from . import stage

__all__ = ["no_bugs_in_the_log"]

QUICK_ONE_IN, LONG_ONE_IN = 24, 6


@pytest.fixture(autouse=True, params=["raft", "sql"])
def contract_store(request, monkeypatch):
    monkeypatch.setattr(stage, "STORE", request.param)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    kept = []
    for item in items:
        on_sql = hasattr(item, "callspec") and item.callspec.params.get("contract_store") == "sql"
        number = crc32(item.name.encode()) if on_sql else 0
        if number % QUICK_ONE_IN:
            item.add_marker(pytest.mark.long)
        if number % LONG_ONE_IN == 0 or os.environ.get("CONTRACT_SQL") == "all":
            kept.append(item)
    items[:] = kept
