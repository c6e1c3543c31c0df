"""The tutorial `testing.md` and its sequel `harness.md` work as printed. Only the seed that finds the bug may be another one."""

import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from .pages import ROOT, run
from .reader import Reader, programs, reading, shapes

PAGE, HARNESS = "testing.md", "harness.md"


@pytest.mark.parametrize(
    ("page", "name"), [(PAGE, "bank.py"), (PAGE, "test_bank.py"), (HARNESS, "test_real.py")]
)
def test_the_page_prints_the_example(page: str, name: str) -> None:
    _docstring, code = (ROOT / "examples/testing" / name).read_text().split("\n\n", 1)
    assert programs(page)[name] == f"# {name}\n{code}"


@pytest.mark.long
def test_the_unit_test_of_the_bank_passes_and_a_crash_would_find_the_bug(tmp_path: Path) -> None:
    found = programs(PAGE)
    (tmp_path / "bank.py").write_text(found["bank.py"])
    (tmp_path / "test_unit.py").write_text(found["test_unit.py"])
    with_crash = found["test_unit.py"].replace("advance(days=1)", "restart(crash=True)")
    (tmp_path / "test_crash.py").write_text(with_crash)
    _, output = run("python -m pytest -q test_unit.py test_crash.py", tmp_path)
    assert "1 failed, 1 passed" in output and "FAILED test_crash.py" in output, output
    assert "assert 20 == 10" in output


def test_the_unit_test_of_the_cart_passes() -> None:
    page: dict[str, Any] = {"__name__": __name__}
    exec(programs(HARNESS)["test_cart.py"], page)  # noqa: S102 -- our own page

    page["test_a_cart_is_cleared_after_a_day"]()


def fails(reader: Reader, part: str, varying: str) -> str:
    """Run the next block, and compare its output with the page. Later blocks get the seed that has failed."""
    shown = "\n".join(line for line in reader.left[0][1].splitlines() if not re.search(varying, line))
    output = reader.type(part)
    assert shapes(shown) <= shapes(output), output
    seed = re.findall(r"seed (\d+): invalid", output)[0]
    command, then = reader.left[0]
    reader.left[0] = (re.sub(r"(seed[=-])1\b", rf"\g<1>{seed}", command), then)
    return output


def rehearse_the_deploy(reader: Reader) -> None:
    command, shown = reader.left[0]
    reader.left[0] = command.replace("path/to/the/clone", shlex.quote(str(ROOT))), shown
    reader.type("next_room.py")
    fails(reader, "--tb=short test_deploy.py", "was refused during")  # another step may meet it first
    assert "1 passed" in reader.look("sed", lambda _: True)


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_a_rehearsal_finds_the_new_argument_of_the_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTEST_ADDOPTS", "-p pytest_quorate --quorate-seed=1..2")
    with reading(HARNESS, tmp_path) as reader:
        first = next(place for place, (command, _) in enumerate(reader.left) if "next_room.py" in command)
        reader.left = reader.left[first : first + 3]
        rehearse_the_deploy(reader)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.nightly
def test_a_newcomer_finds_the_bug_of_the_bank_replays_it_and_fixes_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTEST_ADDOPTS", "-p pytest_quorate")  # in case the entry point is not installed
    with reading(PAGE, tmp_path) as reader:
        found = fails(reader, "pytest -q test_bank.py", "shrunk| s  |small")  # a busy machine shrinks less
        wrong = re.findall(r"assert \d+ == 500", found)[0]
        assert wrong in reader.type("--quorate-seed")
        reader.look("sed", lambda _: True)
        assert "1 passed" in reader.type("test_gateway.py")

    with reading(HARNESS, tmp_path) as reader:
        reader.look("test_calm.py", lambda _: True)

        rehearse_the_deploy(reader)

        fails(reader, "pytest -q test_poller.py", r"\d s  ")
        reader.look("sed", lambda _: True)

        reader.look("mine:Payments", lambda _: True)
        assert "linearizable: bank: entry" in fails(reader, "--shrink", r"deposit|entry")
        assert "invalid: 1 seed" in reader.type("--plan")
        reader.look("history.edn", lambda _: True)

        reader.look("test_real.py", lambda _: True)
        real = reader.type("jepsen run")
        assert re.search(r"linearizable\W+valid", real) and re.search(r"(?m)^valid: ", real), real
