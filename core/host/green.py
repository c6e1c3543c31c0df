"""Recognises gevent and eventlet, which replace threads by greenlets that share one thread of the operating system.

A node in a thread cannot work there. In a greenlet, each busy request would hold up its lease, and it would run on in a fork.
In a real thread, it would share patched locks with the greenlets, and those lose wake-ups between threads.
"""

import sys


def green_threads() -> str | None:
    """The name of the library that has patched `threading` in this process, or None."""
    if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("threading"):
        return "gevent"
    if (patcher := sys.modules.get("eventlet.patcher")) and patcher.is_monkey_patched("thread"):
        return "eventlet"
    return None
