"""A voter in a thread, for synchronous clients."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from quorate import Node
from quorate.loop_thread import LoopThread
from tests.core.links.support import free_port

COOKIE = "a cookie for tests"


@contextmanager
def voter(data_dir: Path) -> Iterator[str]:
    """Run a node in a thread. Yields its name."""
    name, thread = f"a@127.0.0.1:{free_port()}", LoopThread()
    node = Node(name, cookie=COOKIE, data_dir=data_dir, tune_gc=False)
    thread.run(node.open())
    thread.run(node.ready())
    try:
        yield name
    finally:
        thread.run(node.close())
        thread.end()
