"""With asyncio's eager task factory, processes and pools keep their contract, and a name has one owner."""

import pytest

from .plugin import ONE_OWNER, beside
from .test_tracers import output_of

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(900),
]


def passes(*arguments):
    output = output_of("pytest", "-q", "--tb=short", *beside("eager"), *arguments)
    assert "skipped" not in output.splitlines()[-1], output


@pytest.mark.nightly
def test_processes_and_pools_keep_their_contract():
    passes("-m", "not long", "tests/contract", "tests/quorate/pools/test_pools.py")


@pytest.mark.nightly
def test_a_name_has_one_owner():
    passes("-k", "not uvloop", *ONE_OWNER)
