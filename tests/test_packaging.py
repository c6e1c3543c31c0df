"""What is installed is what stands in the folders."""

import pathlib
import re
import subprocess
import sys
import tomllib

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import quorate.core.runtime.ports

ROOT = pathlib.Path(__file__).parents[1]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
SETUPTOOLS = PROJECT["tool"]["setuptools"]


def is_picture_of_the_manual(file: pathlib.Path) -> bool:
    """Only the text of the manual is installed."""
    return file.is_relative_to(ROOT / "docs") and file.suffix != ".md"


def test_no_version_of_msgpack_is_allowed_that_a_small_message_can_make_allocate_gigabytes() -> None:
    (least,) = [
        one.removeprefix("msgpack>=") for one in PROJECT["project"]["dependencies"] if "msgpack" in one
    ]
    assert tuple(map(int, least.split("."))) >= (1, 2, 4)


def test_every_package_is_listed() -> None:
    found = {"quorate.docs"}  # it has no code
    for dotted, folder in SETUPTOOLS["package-dir"].items():
        for init in (ROOT / folder).rglob("__init__.py"):
            parts = init.parent.relative_to(ROOT / folder).parts
            found.add(".".join((dotted, *parts)))
    assert sorted(found) == sorted(SETUPTOOLS["packages"])


def test_files_that_are_no_python_are_declared() -> None:
    for dotted in SETUPTOOLS["packages"]:
        root = max((d for d in SETUPTOOLS["package-dir"] if f"{dotted}.".startswith(f"{d}.")), key=len)
        folder = ROOT.joinpath(SETUPTOOLS["package-dir"][root], *dotted[len(root) :].split(".")[1:])
        patterns = SETUPTOOLS["package-data"].get(dotted, [])
        for file in folder.iterdir():
            if file.is_file() and file.suffix != ".py" and not is_picture_of_the_manual(file):
                assert any(file.match(pattern) for pattern in patterns), f"{file} is not installed"


def test_the_skill_for_coding_agents_is_declared() -> None:
    declared = [ROOT / "quorate" / pattern for pattern in SETUPTOOLS["package-data"]["quorate"]]
    assert next((ROOT / "quorate/.agents").rglob("SKILL.md")) in declared


def test_every_mapped_folder_has_its_link_for_tools() -> None:
    for dotted, folder in SETUPTOOLS["package-dir"].items():
        if dotted != "quorate":
            link = ROOT / "quorate" / folder
            assert link.is_symlink() and link.readlink() == pathlib.Path("..") / folder


def test_type_checkers_and_editors_find_the_package_from_any_folder(tmp_path: pathlib.Path) -> None:
    """They run no import hooks: the package must be on the path itself. `make` sees to that."""
    look = "import importlib.machinery as m; print(m.PathFinder.find_spec('quorate').origin)"
    found = subprocess.run(
        [sys.executable, "-c", look], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert found.stdout.strip() == quorate.__file__, found.stderr


def test_a_class_has_one_identity() -> None:
    assert quorate.core.runtime.ports.Runtime.__module__ == "quorate.core.runtime.ports"


def test_the_version_is_the_same_everywhere():
    version = PROJECT["project"]["version"]
    files = [ROOT / "deploy/Dockerfile", ROOT / "docs/rules-nodes.md", *ROOT.glob("deploy/**/*.yaml")]

    assert quorate.__version__ == version
    assert {tag for file in files for tag in re.findall(r"quorate:(\d+\.[\d.]+)", file.read_text())} == {
        version
    }
    assert re.findall(r"^## ([\d.]+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0] == version


def test_each_dependency_and_tool_is_pinned_within_its_range_and_without_a_url():
    text = (ROOT / "constraints.txt").read_text()
    pins = re.findall(r"^([\w-]+)==(\S+)", text, re.MULTILINE)

    assert "://" not in text
    for group in (PROJECT["project"]["dependencies"], *PROJECT["dependency-groups"].values()):
        for wanted in map(Requirement, group):
            versions = [version for name, version in pins if name == canonicalize_name(wanted.name)]
            assert versions and all(one in wanted.specifier for one in versions), (
                f"{wanted}: run `make pins RENEW=`"
            )


def test_the_workflow_tries_each_listed_python():
    listed = re.findall(r"Python :: (3\.\d+)", " ".join(PROJECT["project"]["classifiers"]))

    assert re.findall(r'"(3\.\d+)"', (ROOT / ".github/workflows/ci.yml").read_text()) == listed
    assert f"version=${{1:-{listed[0]}}}\n" in (ROOT / ".ci/run").read_text()
