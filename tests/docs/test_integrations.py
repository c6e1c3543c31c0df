"""The schedulers of `rules-integrations.md` and the fault run of `integrations.md` work as printed, including their kills."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from .pages import DOCS, blocks, save_program
from .reader import reading


@pytest.mark.long
@pytest.mark.nightly
def test_a_second_scheduler_takes_over_and_a_beat_that_wakes_up_sends_nothing(tmp_path: Path) -> None:
    page = tmp_path / "schedulers.md"
    rules = (DOCS / "rules-integrations.md").read_text()
    page.write_text(rules.split("\n## Schedulers\n")[1].split("\n## ")[0])
    with reading(str(page), tmp_path) as reader:

        def sent(log: str) -> list[str]:
            return [line.split(": ")[0] for line in reader.read(log).splitlines() if "Sending" in line]

        reader.type("python reports.py")
        reader.wait(lambda: len({line.split()[-1] for line in reader.read("reports.log").splitlines()}) == 2)
        reader.look("cat", lambda out: out.count("report") >= 3)
        reader.type("kill $a")
        reader.type("kill -STOP")
        reader.wait(lambda: len(sent("b.log")) >= 2)
        reader.look("grep", lambda out: "has lost" in out)
        assert max(sent("a.log")) < min(sent("b.log"))
        reader.type("kill $a")
        assert "Traceback" not in reader.read("a.log") + reader.read("b.log")


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.timeout(400)
@pytest.mark.nightly
def test_a_web_application_is_valid_while_its_leader_is_cut_off(tmp_path: Path) -> None:
    page = (DOCS / "integrations.md").read_text()
    save_program(page, "shop.py", tmp_path)
    save_program(page, "sales.py", tmp_path)
    (command,) = [block for block in blocks(page, "sh") if "sales:Sales" in block]
    argv = [sys.executable, "-m", *shlex.split(command.replace("\\\n", ""))]
    env = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    done = subprocess.run(argv, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.splitlines()[-1].startswith("valid: ")
