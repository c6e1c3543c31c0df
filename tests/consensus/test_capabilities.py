"""The registry asks a store what it can do."""

import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from quorate.consensus.capabilities import capabilities_of


@pytest.mark.parametrize("store", [object(), SimpleNamespace(capabilities=["its own"], era=7)])
def test_a_users_store_gets_the_defaults(store):
    able = capabilities_of(store)
    assert (able.lasting, able.era()) == (True, 0)
    assert able.cluster_id is able.link_patience_s is able.database is None


def test_the_registry_names_no_store_that_the_package_exports():
    files = list((Path(__file__).parents[2] / "registry").rglob("*.py"))
    assert files
    assert not [one for one in files if re.search(r"\b(Memory|Member|Raft)Store\b", one.read_text())]
