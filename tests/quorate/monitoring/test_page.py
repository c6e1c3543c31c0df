"""The programs and commands in `docs/monitoring.md` and `docs/rules-monitoring.md` work as printed, on other ports."""

import asyncio
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from quorate import cli
from quorate.core import RealEntropy, RealNetwork
from tests.ports import free_ports
from tests.quorate.node_in_thread import COOKIE

from .test_alerts import ALERTS, ROOT, needs_promtool

pytestmark = pytest.mark.long


class Page:
    """The page with free ports, and a directory in which its programs run."""

    def __init__(self, folder: Path) -> None:
        node, self.port = asyncio.run(free_ports(RealNetwork(), RealEntropy(), 2))
        ports = {"9101": str(node), "9102": str(self.port)}
        text = "".join(
            (ROOT / "docs" / page).read_text() for page in ("monitoring.md", "rules-monitoring.md")
        )
        self._text = re.sub("910[12]", lambda old: ports[old[0]], text)
        self._folder = folder

    def block(self, after: str) -> str:
        return self._text.split(after)[1].split("```")[1].partition("\n")[2]

    @contextmanager
    def running(self, *arguments: str, **environ: str) -> Iterator[subprocess.Popen[bytes]]:
        with subprocess.Popen(
            [sys.executable, *arguments], cwd=self._folder, env=os.environ | environ
        ) as self._process:
            try:
                yield self._process
            finally:
                self._process.kill()

    def wait_for(self, path: str, pattern: str) -> None:
        """Return when the program answers with 200, and with this text."""
        while True:
            assert self._process.poll() is None
            with suppress(httpx.TransportError):
                answer = httpx.get(f"http://127.0.0.1:{self.port}{path}", trust_env=False)
                assert answer.status_code == 200
                if re.search(pattern, answer.text, re.MULTILINE):
                    return
            time.sleep(0.05)


@pytest.fixture
def page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Page:
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    return Page(tmp_path)


@pytest.mark.nightly
@pytest.mark.parametrize("module", ["shop", "asgi"])
def test_the_web_applications_answer_both_checks(module: str, page: Page, tmp_path: Path) -> None:
    (tmp_path / f"{module}.py").write_text(page.block(f"in `{module}.py`"))
    (tmp_path / "settings.py").write_text("SECRET_KEY = 'for a test'")
    with page.running(
        *("-m", "uvicorn", f"{module}:app", f"--port={page.port}"),
        DJANGO_SETTINGS_MODULE="settings",
        QUORATE_STORE=f"sqlite://{tmp_path}/quorate.db",
    ):
        page.wait_for("/livez", "^live$")
        page.wait_for("/readyz", "^ready$")


@pytest.mark.skipif(sys.platform != "linux", reason="systemd runs only on Linux")
def test_the_program_reports_to_systemd_and_serves_metrics(page: Page, tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        with page.running(
            "-c", page.block("This program"), NOTIFY_SOCKET=str(tmp_path / "notify")
        ) as process:
            page.wait_for("/metrics", "^quorate_ready.* 1.0$")
            assert manager.recv(1000) == b"READY=1"
            process.terminate()
            while manager.recv(1000) != b"STOPPING=1":
                pass
            assert process.wait() == 0


def test_the_commands_serve_metrics_and_check_the_health(
    page: Page, capsys: pytest.CaptureFixture[str]
) -> None:
    with page.running("-m", *shlex.split(page.block("## Metrics\n"))[1:]):
        page.wait_for("/metrics", "^quorate_ready.* 1.0$")
        for step in page.block("### From a shell").split("$ quorate ")[1:]:
            command, _, printed = step.partition("\n")
            assert (cli.main(shlex.split(command)), capsys.readouterr().out) == (0, printed)


def test_the_command_serves_metrics_per_singleton_on_request(page: Page, tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text("import quorate\nclass Ledger(quorate.Singleton[int]): pass")
    command = shlex.split(page.block("## Metrics\n"))[1:]
    with page.running("-m", *command, "--metrics-per-singleton", "--export=shop:Ledger", "--store=memory"):
        page.wait_for("/metrics", "^quorate_ready.* 1.0$")
        while cli.main(["ensure", "ledger", "shop.Ledger", "--node", command[3]]):
            pass
        page.wait_for("/metrics", '^quorate_singleton_fence{kind="shop.Ledger",name="ledger"')


@needs_promtool
def test_prometheus_accepts_the_configuration(page: Page, tmp_path: Path) -> None:
    (tmp_path / "prometheus.yml").write_text(page.block("In `prometheus.yml`"))
    shutil.copy(ALERTS, tmp_path)
    subprocess.run(["promtool", "check", "config", "prometheus.yml"], cwd=tmp_path, check=True)
