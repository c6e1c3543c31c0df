"""The application of the rows about pools. Runners and the peer's processes import it, so it has nothing else."""

import os
import time

from quorate import Node, Pool
from quorate.pools import Subprocess

from .worker import COOKIE

RUNNERS = Subprocess(f"{__name__}:node")
warm = Pool("warm", RUNNERS, max=1, idle_s=2)
cold = Pool("cold", RUNNERS, max=1, idle_s=0.1)
one = Pool("one", RUNNERS, max=1, idle_s=4)
two = Pool("two", RUNNERS, max=2, idle_s=4)


def echo(payload: bytes) -> bytes:
    return payload


async def echo_async(payload: bytes) -> bytes:
    return payload


def compute(steps: int) -> int:
    """Use the processor. Returns the id of the process."""
    sum(step * step for step in range(steps))
    return os.getpid()


def compute_for(seconds: float) -> int:
    """Use the processor for this time, however fast it is at the moment. Returns the id of the process."""
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        compute(1000)
    return os.getpid()


EXPORTS = (warm, cold, one, two, echo, echo_async, compute, compute_for)


def node(name: str = "app@127.0.0.1:0", data_dir: str | None = None) -> Node:
    """With a `data_dir`, it is the only voter."""
    if data_dir is None:
        return Node(name, cookie=COOKIE, exports=EXPORTS, cluster=["app@127.0.0.1:1"])
    return Node(name, cookie=COOKIE, exports=EXPORTS, voters=[name], data_dir=data_dir)
