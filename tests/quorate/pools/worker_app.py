"""The application that the children of `test_workers.py` import."""

import logging
import os
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path

from quorate import Pool, register_type
from quorate.core import Exports
from quorate.pools import Subprocess, workers


@dataclass(frozen=True)
class Picture:
    data: bytes
    ratio: Fraction


class Blurred(Exception):
    pass


def echo(*args: object, **kwargs: object) -> object:
    return args, kwargs


def process() -> int:
    return os.getpid()


def fails() -> None:
    logging.getLogger("pictures").warning("about to fail")
    raise Blurred("out of focus")


def unsendable() -> object:
    return object()


def dies(number: int) -> None:
    os.kill(os.getpid(), number) if number else os._exit(3)


def sleeps(folder: str, *, stubborn: bool = False) -> None:
    if stubborn:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    try:
        Path(folder, "started").touch()
        time.sleep(600)
    finally:
        Path(folder, "finally").touch()


def counts(folder: str, end: int) -> Iterator[int]:
    try:
        for number in range(end):
            Path(folder, str(number)).touch()
            yield number
        if end == 1:
            raise Blurred("no more")
    finally:
        Path(folder, "finally").touch()


def exports() -> Exports:
    found = Exports()
    found.export(Pool("unused", Subprocess("app:node")))
    found.export(register_type(Fraction, Fraction.as_integer_ratio, lambda pair: Fraction(*pair)))
    for one in (Picture, Blurred, echo, process, fails, unsendable, dies, sleeps, counts):
        found.export(one)
    return found


def main() -> None:
    workers.work(lambda: (exports(), ""))


def broken() -> None:
    workers.work(lambda: __import__("no_such_library"))


INTERRUPT = "WORKER_TEST_INTERRUPT"


def interrupted() -> None:
    """The first child gets SIGTERM while it imports."""
    if not (once := Path(os.environ[INTERRUPT])).exists():
        once.touch()
        signal.raise_signal(signal.SIGTERM)
    main()
