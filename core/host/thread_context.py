"""Keeps a new thread from belonging to the process or the block whose code has started it.

With `-X thread_inherit_context=1`, which is the default of the free-threaded build, a thread begins with a copy of its starter's context.
A pool's thread would then act as that object for ever, and its calls would be cancelled once the object has stopped.
So a thread inherits none of the library's variables. A function that is given its own context, as by `asyncio.to_thread`, has them while it runs.
"""

import sys
from collections.abc import Callable
from contextvars import Context, copy_context
from threading import Thread

from .patches import Patches

PREFIX = "quorate_"  # of the names of all the library's context variables


def detach_new_threads(patches: Patches) -> None:
    if sys.flags.thread_inherit_context:
        patches.wrap(Thread, "start", _start)


def _start(start: Callable[[Thread], None], thread: Thread) -> None:
    """`start` copies the context in which it is called, unless the thread was given one."""
    context = Context()
    for variable, value in copy_context().items():
        if not variable.name.startswith(PREFIX):
            context.run(variable.set, value)
    context.run(start, thread)
