"""Several workers of a web server, each with a node, are scraped as one."""

import asyncio
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.multiprocess import MultiProcessCollector
from prometheus_client.parser import text_string_to_metric_families

import quorate
from quorate import shared_metrics
from quorate.asgi import lifespan
from quorate.core import RealEntropy, RealNetwork
from quorate.shared_metrics import FOLDER_VARIABLE, SharedMetrics
from tests.ports import free_ports
from tests.support import run

from .test_asgi import alone


def values(text: str, metric: str = "quorate_ready") -> dict[str, float]:
    (family,) = (one for one in text_string_to_metric_families(text) if one.name == metric)
    return {sample.labels["node"]: sample.value for sample in family.samples}


async def free_address() -> str:
    (port,) = await free_ports(RealNetwork(), RealEntropy(), 1)
    return f"127.0.0.1:{port}"


async def scrape_until(at: str, count: int) -> dict[str, float]:
    """Scrape until this many nodes are reported, all of them ready. A worker's first report is older than that."""
    async with asyncio.timeout(60), httpx.AsyncClient(trust_env=False, verify=False, timeout=30) as client:
        while True:
            with suppress(httpx.TransportError, ValueError):
                found = values((await client.get(f"http://{at}/metrics")).text)
                if len(found) == count and all(found.values()):
                    return found
            await asyncio.sleep(0.05)


def test_one_worker_serves_the_port_for_all_and_another_takes_it_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        at = await free_address()
        first, second = (lifespan(alone, metrics=SharedMetrics(tmp_path / "new", at=at))(None) for _ in "12")
        a = (await first.__aenter__())["node"]
        async with second as state:
            try:
                assert await scrape_until(at, 2) == {a.name: 1, state["node"].name: 1}
            finally:
                await first.__aexit__(None, None, None)
            assert await scrape_until(at, 1) == {state["node"].name: 1}
        assert os.listdir(tmp_path / "new") == []

    monkeypatch.setattr(shared_metrics, "WRITE_EVERY_S", 0.1)
    run(main())


def test_the_registry_of_the_multiprocess_mode_has_all_workers_but_the_dead(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        registry = CollectorRegistry()
        MultiProcessCollector(registry)  # type: ignore[no-untyped-call]  # it has no annotations
        registry.register(SharedMetrics())
        async with alone() as a, alone() as b, SharedMetrics().publishing(a):
            (of_a,) = (tmp_path / name for name in os.listdir(tmp_path))
            async with SharedMetrics().publishing(b):
                text = generate_latest(registry).decode()
                assert values(text, "quorate_session_losses") == {a.name: 0, b.name: 0}
                os.utime(of_a, (0, 0))
                assert values(generate_latest(registry).decode(), "quorate_live") == {b.name: 1}
                assert not of_a.exists()

    monkeypatch.setenv(FOLDER_VARIABLE, str(tmp_path))
    monkeypatch.setattr(shared_metrics, "WRITE_EVERY_S", 3600)
    run(main())


def test_a_missing_or_unusable_folder_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with lifespan(alone, metrics=SharedMetrics(tmp_path / "file"))(None):
            pass

    monkeypatch.delenv(FOLDER_VARIABLE, raising=False)
    with pytest.raises(quorate.ConfigError, match=FOLDER_VARIABLE):
        SharedMetrics()
    (tmp_path / "file").touch()
    with pytest.raises(FileExistsError):
        run(main())


@pytest.mark.long
@pytest.mark.nightly
def test_the_workers_of_uvicorn_are_scraped_as_one(tmp_path: Path) -> None:
    at = asyncio.run(free_address())
    page = (Path(__file__).parents[2] / "docs" / "rules-monitoring.md").read_text()
    program = page.split("### Several workers")[1].split("```")[1].removeprefix("python")
    (tmp_path / "shop.py").write_text(program.replace("0.0.0.0:9102", at))
    command = [sys.executable, "-m", "uvicorn", "shop:app", "--port", "0", "--workers", "2"]
    environ = {"DATABASE_URL": f"sqlite://{tmp_path}/quorate.db", FOLDER_VARIABLE: str(tmp_path)}
    with subprocess.Popen(command, cwd=tmp_path, env=os.environ | environ) as server:
        try:
            assert all(name.startswith("node-") for name in asyncio.run(scrape_until(at, 2)))
        finally:
            server.terminate()
