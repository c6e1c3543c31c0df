"""Tries the package on the lowest version of each dependency and extra in `pyproject.toml`: `make lowest`.

Their own dependencies get the newest versions that they allow, as on a user's machine. Every module has to import, and
the tests in `TESTS` have to pass. The environment stays in `build/lowest`.
"""

import os
import re
import subprocess
import sys
import tomllib
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PLACE = ROOT / "build" / "lowest"
PYTHON = PLACE / "bin" / "python"
# Django is no extra, because a project that uses `quorate.django` has it already.
TOOLS = ("django==5.0", "hypothesis", "pytest", "pytest-timeout")
TESTS = (
    "tests/quorate/test_command.py",
    "tests/quorate/integrations/test_apscheduler.py",
)
IMPORT_ALL = """
import importlib, pkgutil, quorate
for module in pkgutil.walk_packages(quorate.__path__, "quorate."):
    importlib.import_module(module.name)
"""


def pinned(requirement: str) -> str:
    """Return `name==1.2` for `name>=1.2,<2`, with its marker."""
    found = re.fullmatch(r"([\w.\[\]-]+)[>=]=([\w.]+)[^;]*(;.*)?", requirement)
    if found is None:
        sys.exit(f"pyproject.toml: {requirement!r} has no lowest version; write it as name>=version")
    return f"{found[1]}=={found[2]}{found[3] or ''}"


def run(*command: str | Path) -> None:
    if code := subprocess.run(command, cwd=ROOT, check=False).returncode:
        sys.exit(f"exit code {code} on the lowest versions, in {PLACE}: mend the code, or raise a version")


def main() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    # An extra may raise the version of a dependency.
    pins = {pin.partition("==")[0]: pin for group in groups for pin in map(pinned, group)}.values()
    venv.create(PLACE, clear=True, symlinks=True)
    pip = (sys.executable, "-m", "pip", "--python", PYTHON, "--disable-pip-version-check")
    run(*pip, "install", "--quiet", "--no-compile", *pins, *TOOLS, "--editable", ".")
    os.environ.pop("CI", None)  # these tests need no servers
    run(PYTHON, "-c", IMPORT_ALL)
    # Old releases warn of what their own dependencies have deprecated since.
    run(
        PYTHON,
        "-m",
        "pytest",
        "-q",
        "-m",
        "not slow and not long",
        "-W",
        "ignore::DeprecationWarning",
        *TESTS,
    )


if __name__ == "__main__":
    main()
