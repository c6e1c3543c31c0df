"""Turns `sys.exit()` in the code of a process into an ordinary error.

asyncio lets `SystemExit` out of the event loop. So one call in a job, for example by `argparse`, would end the node, and
then each node that takes over.
"""

import inspect
from types import FrameType
from typing import Any

from quorate.core.values.text import safe_repr


def as_error(leaving: SystemExit) -> BaseException:
    """The exception to raise in place of `leaving`. If a signal handler has raised it, that is `leaving` itself."""
    if _is_from_signal(leaving):
        return leaving
    error = RuntimeError(
        f"sys.exit({safe_repr(leaving.code)}) was called in a process, which may not end its node. "
        "Return, or raise an exception"
    )
    error.__cause__ = leaving
    return error


def arguments(frame: FrameType) -> list[Any]:
    """The arguments of a call, as far as its code has kept them."""
    names, rest, _, values = inspect.getargvalues(frame)
    more = values.get(rest or "")
    return [*(values.get(name) for name in names), *(more if isinstance(more, tuple) else ())]


def _is_from_signal(error: BaseException) -> bool:
    """A signal handler is called with the frame that it has interrupted."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        interrupted, trace = trace.tb_frame, trace.tb_next
        if any(argument is interrupted for argument in arguments(trace.tb_frame)):
            return True
    return False
