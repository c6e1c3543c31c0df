"""A caller that is cancelled while the error of its call is ready."""

import asyncio
import gc

from quorate.core import NoProcess, RealClock
from quorate.core.processes.calls import Deadlines, PendingCall


def test_a_call_that_fails_immediately_and_is_cancelled_leaves_no_error_for_the_log() -> None:
    unhandled: list[object] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: unhandled.append(context["message"]))
        call = PendingCall(loop.create_future(), "method", "target")
        waiting = Deadlines(RealClock()).wait_for(call, None, lambda call: call.fail(NoProcess("gone")))
        caller = loop.create_task(waiting)
        await asyncio.sleep(0)
        caller.cancel()
        await asyncio.wait([caller])
        assert caller.cancelled()

    asyncio.run(main())
    gc.collect()
    assert not unhandled
