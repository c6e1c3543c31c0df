"""The trials take minutes, so `python -m tests.jepsen_like.real.controls` runs them. One short run is here."""

import re
from pathlib import Path

import pytest

from quorate.jepsen_like.workloads import find_workload

from .trials import TRIALS, Trial


def test_the_commands_of_the_page_are_the_trials() -> None:
    commands = re.findall(
        r"^    (quorate .*)", Path(__file__).with_name("README.md").read_text(), re.MULTILINE
    )
    assert commands == [trial.command for trial in TRIALS]


@pytest.mark.long
@pytest.mark.nightly
def test_etcd_is_valid_without_faults() -> None:
    if why := find_workload("etcd").unavailable():
        pytest.skip(why)
    assert Trial("etcd", "none", 1).problem() is None
