"""Signals during a synchronous call."""

import asyncio
import signal

import pytest

from quorate.loop_thread import LoopThread


@pytest.mark.timeout(60)
@pytest.mark.usefixtures("children_take_sigint")
def test_ctrl_c_ends_a_call_that_the_signal_does_not_wake():
    async def interrupted():
        await asyncio.to_thread(signal.raise_signal, signal.SIGINT)  # that thread receives it
        await asyncio.Future()

    thread = LoopThread()
    try:
        with pytest.raises(KeyboardInterrupt):
            thread.run(interrupted())
    finally:
        thread.end()
