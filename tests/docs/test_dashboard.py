"""The manual of the operator's page, as a reader follows it."""

import shutil
from pathlib import Path

import pytest

from .pages import DOCS
from .reader import reading


@pytest.mark.long
@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_the_commands_and_the_mounted_page_do_what_the_manual_says(tmp_path: Path) -> None:
    section = tmp_path / "section.md"
    section.write_text((DOCS / "rules-monitoring.md").read_text().split("\n## The operator's page\n")[1])
    with reading(str(section), tmp_path) as reader:
        reader.type("quorate node")
        reader.look("quorate top singletons", lambda shown: "running" in shown)
        reader.type("quorate ui")
        reader.wait(lambda: "/#token=" in reader.read("terminal"))
        reader.type("uvicorn")
        reader.look("curl", lambda shown: "ada" in shown)
        reader.look("--json", lambda shown: "verdict" in shown)
