"""The commands in `docs/troubleshooting.md` print what the page says, in a real cluster that has the symptom."""

import asyncio
import errno
import io
import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import redirect_stderr, redirect_stdout, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar

import pytest

import quorate
from quorate import cli
from quorate.consensus import Put
from quorate.core.host.real import RealClock, real_runtime
from quorate.core.host.real_disk import RealDisk, RealFile
from tests.core.links.support import until
from tests.models import Nothing
from tests.quorate.node_in_thread import COOKIE
from tests.quorate.test_node import names
from tests.support import run

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs" / "troubleshooting.md").read_text()
SECTIONS = dict(re.findall(r"^## (.*)\n((?:(?!## ).*\n)*)", PAGE, re.MULTILINE))
RARER = (
    (ROOT / "docs" / "rules-monitoring.md").read_text().split("\n## Rarer symptoms\n")[1].split("\n## ")[0]
)
SECTIONS["A drain does not finish"] += RARER.split("\n### A drained node in your own program\n")[1].split(
    "\n#"
)[0]
PATIENCE_S = 60.0


class Ledger(quorate.Singleton[int], name="shop.Ledger"):
    database: ClassVar[asyncio.Event]  # set when it responds again

    def ping(self) -> None:
        pass

    def crash(self) -> None:
        raise ValueError("on purpose")

    async def post(self, amount: int) -> None:
        await Ledger.database.wait()


class Mailer(quorate.Singleton[int]):
    refused = True

    def take_over(self, state: int | None) -> None:
        if Mailer.refused:
            raise OSError("the database refuses connections")


LEDGER = quorate.Name(Ledger, "ledger")


class Cluster:
    """The voters a, b and c, and an operator who types the commands of one section."""

    def __init__(self, voters: list[str], folder: Path, section: str) -> None:
        self.voters = dict(zip("abc", voters, strict=True))
        self.nodes: dict[str, quorate.Node] = {}
        self.blocks = re.findall(r"```console\n(.*?)```", SECTIONS[section], re.DOTALL)
        self.folder = folder
        self._printed = {name[2:]: f"10.0.0.{number}:9101" for number, name in enumerate(voters, 1)}

    async def start(self, short: str, **more: Any) -> quorate.Node:
        node = self.nodes[short] = quorate.Node(
            self.voters[short],
            cookie=COOKIE,
            voters=list(self.voters.values()),
            data_dir=self.folder / short,
            exports=[Ledger, Mailer],
            **more,
        )
        await node.open()
        return node

    async def stop(self, *shorts: str) -> None:
        for short in shorts:
            await self.nodes.pop(short).close()

    async def ledger_on_a(self) -> quorate.Ref[Ledger]:
        node = self.nodes["a"]
        ledger = await node.singletons.get(LEDGER, pin=node.name, timeout_s=PATIENCE_S)
        while node.singletons.pid_of(LEDGER) is None:
            await ledger.within(PATIENCE_S).call(Ledger.ping)
        await node.singletons.move(LEDGER, None)
        return ledger

    async def type_next_block(self, directory_of: str = "a") -> None:
        """Repeat each command until its output has the lines of the page, because a cluster changes by itself."""
        printed = self._printed | {
            str(self.folder / directory_of): "/var/lib/quorate",
            str(self.folder / "quorate.db"): "/srv/quorate.db",
        }
        for step in self.blocks.pop(0).split("$ ")[1:]:
            command, *expected = step.splitlines()
            for real, shown in printed.items():
                command = command.replace(shown, real)
            deadline = time.monotonic() + PATIENCE_S
            while True:
                output = await asyncio.to_thread(execute, shlex.split(command))
                for real, shown in printed.items():
                    output = output.replace(real, shown)
                if all(has_line(output, line) for line in expected):
                    break
                assert time.monotonic() < deadline, f"{command} printed:\n{output}"
                await asyncio.sleep(0.1)


def execute(command: list[str]) -> str:
    if command[0] != "quorate":
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout
    if command[1] == "node":  # it handles signals, so it needs a main thread
        return subprocess.run(
            [sys.executable, "-m", *command], capture_output=True, text=True, check=False
        ).stderr
    with redirect_stdout(io.StringIO()) as output, redirect_stderr(output):
        cli.main(command[1:])
    return output.getvalue()


def has_line(output: str, line: str) -> bool:
    """Numbers, the leader and the width of columns may differ, and "…" stands for anything."""
    pattern = re.sub(r"\d+", r"\\d+", re.escape(" ".join(line.split()))).replace("…", ".*")
    pattern = re.sub(r"\b(leader|voter)\b", "(leader|voter)", pattern)
    return any(re.fullmatch(pattern, " ".join(found.split())) for found in output.splitlines())


async def no_quorum(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    await cluster.stop("b", "c")
    await cluster.type_next_block()
    await cluster.start("b")
    await cluster.type_next_block()


async def the_store_is_in_a_database(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    async with quorate.Node(store=f"sqlite://{cluster.folder}/quorate.db") as node:
        await node.ready()
    await cluster.type_next_block()


async def a_node_is_down_or_not_ready(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    await cluster.stop("c")
    await cluster.type_next_block()


async def a_singleton_is_owned_by_nobody(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    singletons = cluster.nodes["a"].singletons
    await singletons.get(LEDGER)
    await singletons.pause(LEDGER)
    await singletons.ensure(quorate.Name(Ledger, "trainer"), where=quorate.Where(roles=["gpu"]))
    await cluster.type_next_block()
    await cluster.type_next_block()


async def a_singleton_does_not_start(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    await cluster.nodes["a"].singleton(quorate.Name(Mailer, "mailer"))
    await cluster.type_next_block()
    patch.setattr(Mailer, "refused", False)
    await cluster.type_next_block()


async def a_singleton_moves_back_and_forth(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    ledger = await cluster.ledger_on_a()
    with pytest.raises(quorate.RemoteError):
        await ledger.within(PATIENCE_S).call(Ledger.crash)
    await cluster.type_next_block()
    await cluster.type_next_block()


async def a_lock_or_a_name_is_stuck(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    held = asyncio.Event()

    async def hang() -> None:
        with pytest.raises(quorate.ClaimLost):
            async with cluster.nodes["b"].registry.lock("settlement"):
                held.set()
                await asyncio.Event().wait()

    async def wait() -> None:
        await held.wait()
        async with cluster.nodes["c"].registry.lock("settlement"):
            pass

    await asyncio.gather(hang(), wait(), cluster.type_next_block())


async def calls_are_slow(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    ledger = await cluster.ledger_on_a()
    for _ in range(41):
        ledger.cast(Ledger.post, 1)
    await cluster.type_next_block()


async def a_node_will_not_start(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    await cluster.type_next_block()


async def the_disk_is_full(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    node, append = cluster.nodes["c"], RealFile.append
    disk = node.lowlevel.runtime.disk
    assert isinstance(disk, RealDisk)

    def full_on_c(file: RealFile, data: bytes) -> None:
        if file._thread is disk._thread:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        append(file, data)

    patch.setattr(RealFile, "append", full_on_c)
    with suppress(quorate.StoreError):
        await cluster.nodes["a"].store.txn([], [Put(b"key", b"")])
    await cluster.type_next_block(directory_of="c")
    await cluster.stop("c")
    await cluster.start("c")
    await cluster.type_next_block()


async def a_drain_does_not_finish(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    node, ledger = cluster.nodes["a"], await cluster.ledger_on_a()
    ledger.cast(Ledger.post, 1)
    draining = asyncio.ensure_future(node.drain(PATIENCE_S))
    await cluster.type_next_block()
    Ledger.database.set()
    await draining
    await cluster.type_next_block()


async def something_keeps_failing(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    class Cart(quorate.Durable[Nothing], name="cart"):
        async def checkout(self) -> None:
            await self.set_reminder(self.mail, after_s=0)

        def mail(self) -> None:
            raise OSError("no mail server")

    voters = list(cluster.voters.values())
    async with quorate.Node("w@127.0.0.1", cookie=COOKIE, cluster=voters, exports=[Cart]) as node:
        await node.ready(timeout_s=PATIENCE_S)
        await node.entity(Cart, "ada").once("pay").within(PATIENCE_S).call(Cart.checkout)
        await cluster.type_next_block()


async def a_job_is_late_or_has_failed(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    @quorate.every(1, name="invoices")
    async def send() -> None:
        raise OSError("the mail server does not answer")

    voters = list(cluster.voters.values())
    async with quorate.Node("w@127.0.0.1", cookie=COOKIE, cluster=voters, exports=[send]):
        await cluster.type_next_block()


async def a_message_is_not_delivered(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    class Wallet(quorate.Durable[Nothing], name="wallet"):
        def pay(self) -> None:
            self.node.entity(Wallet, "bob").after_save(Wallet.credit, 40)

        @quorate.raises(ValueError)
        def credit(self, cents: int) -> None:
            raise ValueError("over the limit")

    voters = list(cluster.voters.values())
    async with quorate.Node("w@127.0.0.1", cookie=COOKIE, cluster=voters, exports=[Wallet]) as node:
        await node.ready(timeout_s=PATIENCE_S)
        await node.entity(Wallet, "ada").once("pay").within(PATIENCE_S).call(Wallet.pay)
        await cluster.type_next_block()


async def saves_are_overdue(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    class Album(quorate.Singleton[bytes], name="album"):
        copy_every_s = 0.1

        def take_over(self, state: bytes | None) -> None:
            self.photos = state or b""

        def hand_over(self) -> bytes:
            return self.photos

        def reconcile(self, parked: quorate.Parked[bytes]) -> None:
            pass

        def outgrow_the_store(self) -> None:
            self.photos = bytes(2_000_000)

        def clear(self) -> None:
            self.photos = b""

    voters = list(cluster.voters.values())
    async with quorate.Node("w@127.0.0.1", cookie=COOKIE, cluster=voters, exports=[Album]) as node:
        await node.ready(timeout_s=PATIENCE_S)
        await node.entity(Album, "ada").within(PATIENCE_S).call(Album.outgrow_the_store)
        await until(lambda: (node.vitals().save_overdue_s or 0) > 1)
        await node.entity(Album, "ada").within(PATIENCE_S).call(Album.clear)
        await until(lambda: node.vitals().oldest_unsaved_s == 0)


async def a_state_was_dropped(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    class Tab(quorate.Singleton[int], name="tab"):
        copy_every_s = 600

        def take_over(self, state: int | None) -> None:
            pass

        def hand_over(self) -> int:
            return 1

        def reconcile(self, parked: quorate.Parked[int]) -> None:
            pass

        def order(self) -> None:
            pass

        def leave(self) -> None:
            raise quorate.Exit("normal")

    voters = list(cluster.voters.values())
    async with quorate.Node("w@127.0.0.1", cookie=COOKIE, cluster=voters, exports=[Tab]) as node:
        await node.ready(timeout_s=PATIENCE_S)
        await node.entity(Tab, "ada").within(PATIENCE_S).call(Tab.order)
        with pytest.raises(quorate.CalleeExited):
            await node.entity(Tab, "ada").within(PATIENCE_S).call(Tab.leave)
        await cluster.type_next_block()


async def runners_do_not_boot(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    refuse = ["sh", "-c", "echo quota exceeded >&2; exit 1", "{id}", "{env}"]
    backend = quorate.pools.Command(start=refuse, stop=["true", "{id}"], list=["true", "{group}"])
    voters, video = list(cluster.voters.values()), quorate.Pool("video", backend, min=1)
    async with quorate.Node("w@127.0.0.1", cookie=COOKIE, cluster=voters, exports=[video]):
        await cluster.type_next_block()


async def the_clocks_differ(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    class Ahead(RealClock):
        def wall(self) -> float:
            return super().wall() + 30.0

    patch.setattr("quorate.node.real_runtime", lambda folder: replace(real_runtime(folder), clock=Ahead()))
    await cluster.stop("c")
    await cluster.start("c")
    await cluster.type_next_block()


@pytest.mark.parametrize("section", SECTIONS)
@pytest.mark.nightly
def test_the_commands_print_what_the_page_says(
    section: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    symptom: Callable[[Cluster, pytest.MonkeyPatch], Awaitable[None]]
    symptom = globals()[section.lower().replace(" ", "_")]

    async def main() -> None:
        cluster = Cluster(await names("a", "b", "c"), tmp_path, section)
        monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
        monkeypatch.setenv("QUORATE_NODE", cluster.voters["a"])
        try:
            for node in [await cluster.start(short) for short in "abc"]:
                await node.ready()
            await symptom(cluster, monkeypatch)
        finally:
            Ledger.database.set()
            await cluster.stop(*cluster.nodes)
        assert cluster.blocks == []

    monkeypatch.setattr(Ledger, "database", asyncio.Event(), raising=False)
    run(main())


def test_the_texts_that_the_tables_quote_are_in_the_source() -> None:
    folders = ("quorate", "core", "registry", "consensus")
    source = "".join(path.read_text() for folder in folders for path in (ROOT / folder).rglob("*.py"))
    quoted = re.findall(r'"([a-z][^"]*)"', re.sub(r"```.*?```", "", PAGE + RARER, flags=re.DOTALL))
    assert [part for text in quoted for part in text.split(" … ") if part not in source] == []
