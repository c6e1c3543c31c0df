"""A program that uses Quorate in each way, and compares its process before and after. Its argument is "asyncio" or "uvloop"."""

import asyncio
import gc
import logging
import os
import signal
import socket
import subprocess
import sys
import threading
import unittest
from contextlib import contextmanager, suppress

import django
from celery import signals
from django.conf import settings
from django.core.management import call_command
from django.core.signals import request_started
from django.db import connection
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created
from django.db.backends.utils import CursorWrapper

import quorate
from quorate.loop import run_command

OWNERS = (subprocess.Popen, unittest.TestCase, threading.Thread, BaseDatabaseWrapper, CursorWrapper, os, sys)
EVENTS = (request_started, connection_created, signals.worker_ready, signals.worker_process_shutdown)
STORE = {"store": f"sqlite://{os.getcwd()}/store.db", "preset": "wan"}
LOOPS_OWN = ("asyncio", "uvloop", "ThreadPoolExecutor")  # the threads of its executor


class Worker(quorate.Singleton[None], name="worker"):
    async def work(self) -> None:
        await asyncio.to_thread(subprocess.run, ["true"], check=True)
        if settings.configured:
            await asyncio.to_thread(lambda: connection.cursor().execute("SELECT 1").close())


def process():
    loop = asyncio._get_running_loop()
    return {
        **{
            f"{owner}.{name}": value
            for owner in filter(None, (*OWNERS, loop))
            for name, value in vars(owner).items()
            if callable(value) or "quorate" in name
        },
        "task factory": loop and loop.get_task_factory(),
        "collector": (gc.isenabled(), gc.get_threshold(), gc.get_freeze_count() > 0, [*gc.callbacks]),
        "signals": [signal.getsignal(number) for number in signal.valid_signals()],
        "receivers": [len(event.receivers) for event in EVENTS],
        "imports": (*sys.meta_path, *sys.path),
        "logging": (logging.root.level, *logging.root.handlers, logging.getLogRecordFactory()),
        "environment": {name: value for name, value in os.environ.items() if name != "TZ"},
        "a fork's signals": fork_keeps_signals(),
    }


def fork_keeps_signals():
    handler = signal.getsignal(signal.SIGINT)
    if not (child := os.fork()):
        os._exit(signal.getsignal(signal.SIGINT) is not handler)
    return os.waitpid(child, 0)[1] == 0


@contextmanager
def unchanged(what):
    before, threads = process(), set(threading.enumerate())
    yield
    for thread in set(threading.enumerate()) - threads:
        if not (asyncio._get_running_loop() and thread.name.startswith(LOOPS_OWN)):
            thread.join(30)
            assert not thread.is_alive(), (what, thread)
    after = process()
    changes = {key: after.get(key) for key in before | after if before.get(key) != after.get(key)}
    assert not changes, (what, changes)
    print(what, "leaves nothing", flush=True)


def use(cluster):
    return cluster.entity(Worker, 1).within(60).call(Worker.work)


async def on_a_loop():
    popen = subprocess.Popen.__init__
    with unchanged("Node"):
        async with quorate.Node(exports=[Worker], **STORE) as node:
            await use(node)
    with unchanged("two loops"), quorate.start(exports=[Worker], store="memory", preset="wan") as cluster:
        async with quorate.Node(exports=[Worker], store="memory", preset="wan") as node:
            await use(node)
            await asyncio.to_thread(use, cluster)
        assert subprocess.Popen.__init__ is not popen
    with (
        unchanged("a failed open"),
        socket.create_server(("127.0.0.1", 0)) as taken,
        suppress(quorate.core.LinkError),
    ):
        await quorate.Node(f"a@127.0.0.1:{taken.getsockname()[1]}", cookie="only-for-this-test").open()
        raise AssertionError("it has opened")


def main():
    if sys.argv[1] == "asyncio":
        sys.modules["uvloop"] = None  # type: ignore[assignment]  # as if it were not installed
    run_command(on_a_loop())
    with unchanged("run"):
        quorate.run(asyncio.sleep(0))
    with unchanged("start"), quorate.start(exports=[Worker], **STORE) as cluster:
        use(cluster)
        with quorate.connect(**STORE) as client:
            use(client)
    with unchanged("connect"), quorate.connect(**STORE):
        pass
    settings.configure(
        INSTALLED_APPS=["quorate.django", "django.contrib.contenttypes"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
        QUORATE={"owns": True, "exports": [Worker], "preset": "wan"},
    )
    with unchanged("Django"):
        django.setup()
        from quorate.django import cluster as project

        with project:
            use(project)
            call_command("quorate", "members")


if __name__ == "__main__":
    main()
