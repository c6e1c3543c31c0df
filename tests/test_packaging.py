"""What is installed is what stands in the folders."""

import pathlib
import subprocess
import sys
import tomllib

import quorate.core.runtime.ports

ROOT = pathlib.Path(__file__).parents[1]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
SETUPTOOLS = PROJECT["tool"]["setuptools"]


def test_no_version_of_msgpack_is_allowed_that_a_small_message_can_make_allocate_gigabytes() -> None:
    (least,) = [
        one.removeprefix("msgpack>=") for one in PROJECT["project"]["dependencies"] if "msgpack" in one
    ]
    assert tuple(map(int, least.split("."))) >= (1, 2, 4)


def test_every_package_is_listed() -> None:
    found: set[str] = set()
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
            if file.is_file() and file.suffix != ".py":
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
