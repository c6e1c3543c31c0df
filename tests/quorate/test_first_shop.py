"""An application that exports only its class works from each of three web workers, and from a client without exports."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx
import pytest

import quorate

from .first_shop import Drink, OverLimit, Tab


@contextmanager
def worker(store):
    """Yields its URL. A request waits at the socket until the worker is ready."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, fd = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        process = subprocess.Popen(
            [sys.executable, "-m", "uvicorn", f"{Tab.__module__}:app", "--fd", str(fd)],
            cwd=Path(__file__).parents[2],
            env={**os.environ, "QUORATE_STORE": store},
            pass_fds=[fd],
        )
    try:
        yield url
    finally:
        process.kill()
        process.wait()


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(180)
def test_models_and_a_declared_error_work_from_every_worker(tmp_path):
    store, ordered = f"sqlite://{tmp_path}/shop.db", []
    with ExitStack() as stack, httpx.Client(timeout=90, trust_env=False) as http:
        urls = [stack.enter_context(worker(store)) for _ in range(3)]
        for number, url in enumerate(urls, 1):
            ordered.append({"name": f"tea {number}", "price": "1.00"})
            assert http.post(f"{url}/tabs/a", json=ordered[-1]).json() == {"drinks": ordered}
            refused = http.post(f"{url}/tabs/a", json={"name": f"wine {number}", "price": "10"})
            assert (refused.status_code, refused.json()) == (409, {"detail": f"{number}.00"})

        with quorate.connect(store=store, tune_gc=False) as cluster:
            tab, water = cluster.entity(Tab, "a").within(60), Drink(name="water", price=0)
            with pytest.raises(OverLimit):
                tab.once("wine").call(Tab.order, Drink(name="wine", price=10))
            assert tab.once("water").call(Tab.order, water).drinks == [
                *map(Drink.model_validate, ordered),
                water,
            ]
