"""The package works as users install it: from a wheel, and from a git URL.

Each test makes a virtual environment, and runs some of the other tests in it, far from the library's source. It needs a
package index.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from .test_packaging import ROOT, SETUPTOOLS, is_picture_of_the_manual

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")
REQUIREMENTS = (
    "fastapi",
    "uvicorn",
    "hypothesis",
    "pytest",
    "pytest-timeout",
)  # the README's, and the tests'
COPIED = ("tests", "README.md", "pyproject.toml")
EXAMPLE = (
    "tests/docs/test_first_steps.py::test_the_example_of_the_readme_survives_the_kill_of_each_owner[entity]"
)


def run(*command: str | Path, folder: Path) -> str:
    """Return the output of a command, which must succeed. It inherits no setting of Python or git, such as PYTHONPATH."""
    foreign = ("PYTHON", "PYTEST_ADDOPTS", "GIT_")
    env = {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
    ran = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, f"{ran.stdout[-20_000:]}\n{ran.stderr[-5_000:]}"
    return ran.stdout


class Installation:
    """A virtual environment with the package, and a folder with the tests but without the library."""

    def __init__(self, package: str | Path, folder: Path) -> None:
        self._python, self._folder = folder / "venv/bin/python", folder / "work"
        run(sys.executable, "-m", "venv", "--without-pip", "venv", folder=folder)
        run(*PIP, "--python", self._python, "install", package, *REQUIREMENTS, folder=folder)
        self._folder.mkdir()
        run("cp", "-R", *COPIED, self._folder, folder=ROOT)
        imported = run(self._python, "-c", "import quorate; print(quorate.__file__)", folder=self._folder)
        self._package = Path(imported.strip()).resolve().parent
        assert self._package.is_relative_to((folder / "venv").resolve())

    def files(self) -> set[str]:
        """The installed files, by their paths in the package."""
        found = (path for path in self._package.rglob("*") if path.is_file() and path.suffix != ".pyc")
        return {str(path.relative_to(self._package)) for path in found}

    def passes(self, *arguments: str) -> None:
        """Run pytest. No test may fail or be skipped."""
        output = run(self._python, "-m", "pytest", "-q", "--tb=short", *arguments, folder=self._folder)
        assert "skipped" not in output.splitlines()[-1], output


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    """A git repository with the files of the checkout as they are now, also those that are not yet committed."""
    folder = tmp_path / "repository"
    folder.mkdir()
    author = ("-c", "user.name=test", "-c", "user.email=test@example.invalid", "-c", "commit.gpgsign=false")
    run("git", "init", folder=folder)
    run("git", "--work-tree", ROOT, "add", "--all", folder=folder)
    run("git", *author, "commit", "--quiet", "--no-verify", "--message", "all files", folder=folder)
    return folder


def library_files(repository: Path) -> set[str]:
    """The files that users must get, by their paths in the package."""
    folders = SETUPTOOLS["package-dir"].values()
    listed = run("git", "ls-files", "--", *folders, folder=repository).splitlines()
    listed = [path for path in listed if not is_picture_of_the_manual(ROOT / path)]
    return {path.removeprefix("quorate/") for path in listed if not (ROOT / path).is_symlink()}


def test_a_wheel_built_from_a_clone_is_whole_and_runs_the_example_of_the_readme(
    repository: Path, tmp_path: Path
) -> None:
    run("git", "clone", repository, "clone", folder=tmp_path)
    run(*PIP, "wheel", "--no-deps", "./clone", folder=tmp_path)
    shutil.rmtree(tmp_path / "clone")
    (wheel,) = tmp_path.glob("quorate-*-py3-none-any.whl")
    installation = Installation(wheel, tmp_path)
    assert installation.files() == library_files(repository)
    installation.passes(EXAMPLE)


@pytest.mark.nightly
def test_an_install_from_a_git_url_is_whole_and_runs_the_example_of_the_readme(
    repository: Path, tmp_path: Path
) -> None:
    installation = Installation(f"git+{repository.as_uri()}", tmp_path)
    assert installation.files() == library_files(repository)
    installation.passes(EXAMPLE)
