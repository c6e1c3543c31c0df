"""A cast that does not fit its receiver has no caller to raise in, so the receiver's node warns."""

import asyncio
import logging
from typing import Any

import pytest

from quorate.core import GenServer, GenStatem, NotCallable, Process, ProcessNode, raises
from quorate.core.runtime.safe_logger import RECORDS_LIMIT
from tests.core.conftest import Play
from tests.core.nodes import World


class Lamp(GenServer):
    def dim(self, level: int) -> None:
        pass

    async def fade(self, level: int) -> None:
        pass

    @raises(ValueError)
    def refuse(self) -> None:
        raise ValueError

    def ping(self) -> None:
        pass


class Switch(GenStatem[str]):
    def __init__(self) -> None:
        self.goto("off")

    def dim(self, level: int) -> None:
        pass

    async def fade(self, level: int) -> None:
        pass

    def ping(self) -> None:
        pass


class Fan(GenServer):
    def spin(self) -> None:
        pass


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING]


@pytest.mark.parametrize("kind", [Lamp, Switch])
def test_a_cast_that_does_not_fit_is_warned_of(
    anywhere: Play, caplog: pytest.LogCaptureFixture, kind: Any
) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref: Any = a.ref((await b.start(kind)).pid, kind)
        caplog.clear()
        for method in (Fan.spin, kind.dim, kind.fade):
            ref.cast(method)
        await ref.call(kind.ping)
        spin, dim, fade = warnings_in(caplog)
        assert str(ref.pid) in spin and "was dropped" in spin and "no public method 'spin'" in spin
        assert "missing 1 required" in dim and "missing 1 required" in fade

        for _ in range(3 * RECORDS_LIMIT):
            ref.cast(kind.dim)
        await ref.call(kind.ping)
        assert len(warnings_in(caplog)) == RECORDS_LIMIT

    anywhere.two(main)


def test_a_declared_error_or_a_call_is_not_warned_of(
    anywhere: Play, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref: Any = await a.start(Lamp)
        caplog.clear()
        ref.cast(Lamp.refuse)
        with pytest.raises(NotCallable):
            await ref.call(Lamp.dim)
        assert warnings_in(caplog) == []

    anywhere.two(main)


def test_a_cast_to_a_process_that_is_no_server_is_warned_of(
    anywhere: Play, caplog: pytest.LogCaptureFixture
) -> None:
    async def idle(me: Process) -> None:
        await asyncio.Event().wait()

    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref = a.ref(a.spawn(idle), Lamp)
        caplog.clear()
        ref.cast(Lamp.ping)
        with pytest.raises(NotCallable):
            await ref.call(Lamp.ping)
        (warning,) = warnings_in(caplog)
        assert "is not a GenServer" in warning

    anywhere.two(main)
