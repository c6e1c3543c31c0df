"""A reference count may save work, but changes no result."""

import subprocess
import sys
from pathlib import Path

import pytest

DURABLE = Path(__file__).parents[1]


@pytest.mark.long
@pytest.mark.nightly
def test_the_tests_of_models_pass_if_everything_seems_to_be_held():
    paths = [
        DURABLE / "models",
        *(DURABLE / f"transactions/test_{name}.py" for name in ("aliases", "generated")),
    ]
    options = ["-q", "-p", "tests.quorate.durable.models.all_held", "-k", "not long or test_generated.py"]
    command = [sys.executable, "-m", "pytest", *options, "--ignore", __file__, *paths]
    result = subprocess.run(command, cwd=DURABLE.parents[2], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
