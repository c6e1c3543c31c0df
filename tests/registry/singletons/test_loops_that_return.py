"""A function of `only_one` that returns is logged, or started again."""

import asyncio
import os
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from tests.support import run


def story(kind: type[quorate.Singleton[Any]], seconds: float = 3) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[kind]) as sim:
            await sim.node("n1").singleton(quorate.Name(kind, "feed"))
            await sim.run_for(seconds)
            await sim.stop("n1")

    simulate(main)


@pytest.mark.parametrize(("restart", "warnings"), [(None, 1), (False, 0)])
def test_a_loop_that_returns_warns_unless_it_is_meant_to(
    restart: bool | None, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    starts = []

    @quorate.only_one("feed", restart=restart)
    async def follow(own: quorate.Singleton[Any]) -> None:
        starts.append(own.fence)

    story(follow)
    assert len(starts) == 1 and caplog.text.count("restart=True") == warnings


def test_a_loop_is_started_again_after_delays_that_grow_until_it_has_run_for_long() -> None:
    starts: list[float] = []

    @quorate.only_one("feed", restart=True)
    async def follow(own: quorate.Singleton[Any]) -> None:
        starts.append(asyncio.get_running_loop().time())
        await asyncio.sleep(30.1 if len(starts) >= 4 else 0)

    story(follow, 33)
    assert [b - a for a, b in pairwise(starts)] == pytest.approx([0.1, 0.2, 0.4, 30.2], abs=0.04)


@pytest.mark.parametrize("restart", [None, True])
@pytest.mark.parametrize("retires", [False, True])
def test_a_loop_that_returns_because_it_stops_is_left_alone(
    restart: bool | None, retires: bool, caplog: pytest.LogCaptureFixture
) -> None:
    @quorate.only_one("feed", restart=restart)
    async def follow(own: quorate.Singleton[Any]) -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(1 if retires else 3600)
            await own.retire()
        ends.append(own.fence)

    ends: list[int] = []
    story(follow)
    assert ends and "has returned" not in caplog.text


def test_the_run_of_a_class_may_return(caplog: pytest.LogCaptureFixture) -> None:
    class Warms(quorate.Singleton[None]):
        async def run(self) -> None:
            pass

    story(Warms)
    assert "has returned" not in caplog.text


def test_restart_must_be_a_bool() -> None:
    with pytest.raises(TypeError, match="True or False"):
        quorate.only_one("feed", restart="always")  # type: ignore[arg-type]


@quorate.only_one("count", restart=True)
def count(own: quorate.Own) -> None:
    own.checkpoint((own.state or 0) + 1)
    Path(os.environ["COUNTS"], str(own.state)).touch()


@pytest.mark.long
def test_a_blocking_loop_is_started_again_with_its_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with quorate.Node(
            store=f"sqlite://{tmp_path}/db", exports=[count], preset="wan", tune_gc=False
        ):
            while not (tmp_path / "2").exists():  # noqa: ASYNC110 -- there is no event for it
                await asyncio.sleep(0.05)

    monkeypatch.setenv("COUNTS", str(tmp_path))
    run(main())
