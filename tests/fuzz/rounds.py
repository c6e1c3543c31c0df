"""One round of the fuzzer: some attacks on a new node, all drawn from one seed.

Whatever the bytes:

- No exception reaches the loop, and none is logged.
- No turn of the loop takes more than `BLOCK_S` of CPU time. A round that has such a turn is repeated, and fails only if it always has.
- Tables, the log and the memory of the process stay within bounds, and nothing but processes remains after the attacker has left.
- An innocent peer keeps its link, and its calls work.
"""

import asyncio
import contextlib
import gc
import logging
import resource
import sys
import time
from collections import Counter
from dataclasses import replace
from random import Random
from typing import Any

import msgpack

from quorate.core import LinkConfig, MailboxLimit, Pid, ProcessConfig
from quorate.core.authentication.handshake import Role
from quorate.core.authentication.ident import Ident
from quorate.core.runtime.safe_logger import RECORDS_LIMIT
from quorate.core.values.frames import Internal, encode_frame
from tests.core.links.support import RawPeer, Refused, raw_accept, raw_dial, raw_ident, raw_lane, raw_link

from .stage import ATTACKER, INNOCENT, READ_BYTES, VICTIM, Echo, Pipe, Stage, staged
from .traffic import EDGES, Traffic

BLOCK_S = 0.05
REPEATS = 4  # of a round that has blocked the loop
GROWTH_LIMIT_BYTES = 256 * 1024 * 1024  # of the peak memory of the process during a campaign
LIMIT = 10  # of processes, links and monitors, so that rounds reach it
CONFIG = ProcessConfig(
    mailbox=MailboxLimit(300, "drop", size_bytes=100_000),
    peer_processes=LIMIT,
    peer_links=LIMIT,
    peer_monitors=LIMIT,
)
LINKS = LinkConfig(heartbeat_timeout_s=60, handshake_s=2, message_limit_bytes=4 * 1024 * 1024)
OWN = 2  # links and monitors that the victim makes itself; each task that it starts may add a link


class Records(logging.Handler):
    """Counts log records by their text, and keeps those with exceptions."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.counts = Counter[str]()
        self.problems: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        text = self.format(record)
        self.counts[str(record.msg)] += 1
        if record.exc_info:
            self.problems.append(text)


class Attacker:
    def __init__(self, stage: Stage, random: Random) -> None:
        self.stage = stage
        self.random = random
        self.traffic = Traffic(random, stage.victim.exports)
        self.one = self.traffic.one
        self.calls: list[asyncio.Task[None]] = []

    async def attack(self) -> None:
        attack = self.one(self.stranger, self.odd_identity, self.dialled, self.client, *[self.peer] * 6)
        with contextlib.suppress(Refused):
            await attack()
        self.stage.network.prepare = lambda pipe: None
        if self.one(True, True, False):
            self.leave()
        await self.stage.pass_time(self.one(0, 0, 0, 0.5, 1.5))

    def leave(self) -> None:
        self.stage.network.factories.pop(("127.0.0.1", 3), None)
        for pipe in self.stage.network.pipes:
            pipe.abort()

    def _tamper(self, pipe: Pipe) -> None:
        pipe.tamper = lambda data: (
            self.traffic.mutated(data) if data and self.one(True, False, False) else data
        )
        pipe.other.read_bytes = self.one(7, READ_BYTES)

    def _ident(self, kind: type[Ident] = Ident, **fields: Any) -> Ident:
        fields |= {"run": self.random.randbytes(16), "token": self.random.randbytes(16)}
        ident = replace(raw_ident(ATTACKER), **fields)
        return kind(**{name: getattr(ident, name) for name in ident.__dataclass_fields__})

    def _odd_ident(self) -> Ident:
        """Its MAC is right, but one of its fields or bytes is odd."""
        fields = msgpack.unpackb(self._ident().encode())
        fields[self.one(*fields)] = self.one(
            *EDGES, None, True, "x", b"", bytes(16), ["x"], {}, VICTIM, ATTACKER[:-1] + "9"
        )
        data: bytes = self.one(bytes, bytes, self.traffic.mutated)(msgpack.packb(fields))

        class Odd(Ident):
            def encode(self) -> bytes:
                return data

        return self._ident(Odd)

    # -- attacks -------------------------------------------------------------------------------------------

    async def stranger(self) -> None:
        """Noise, or a valid handshake that is altered on its way."""
        for _ in range(5):
            self.stage.network.prepare = self._tamper
            (await raw_dial(VICTIM)).write(self.traffic.noise())
            with contextlib.suppress(Refused):
                await self.stage.attempt(raw_link(VICTIM, self._ident()))

    async def odd_identity(self) -> None:
        link = await self.stage.attempt(raw_link(VICTIM, self._odd_ident()))
        if link is not None:
            await self._talk(link.control, link.signals)

    async def dialled(self) -> None:
        """The victim dials the attacker, who replies with an odd identity or altered bytes."""
        accepted: list[RawPeer] = []

        def accept() -> RawPeer:
            accepted.append(RawPeer())
            return accepted[-1]

        def prepare(pipe: Pipe) -> None:
            self.stage.network.pipes.append(pipe.other)
            if tampers:
                self._tamper(pipe.other)

        tampers, ident = self.one((True, self._ident()), (False, self._odd_ident()))
        self.stage.network.factories["127.0.0.1", 3] = accept
        self.stage.network.prepare = prepare
        self.stage.links.connect(ATTACKER)
        await self.stage.settle()
        for index in range(2):
            if index < len(accepted):
                # `raw_accept` asserts that the dialer does not give up.
                with contextlib.suppress(ConnectionError, AssertionError):
                    await self.stage.attempt(raw_accept(accepted[index], ident))
        self.stage.network.factories.pop(("127.0.0.1", 3))
        if len(accepted) >= 2:
            await self._talk(*accepted[:2])

    async def client(self) -> None:
        lane = await self.stage.attempt(raw_lane(VICTIM, self._ident(), role=Role.CLIENT))
        for _ in range(10):
            if lane is not None:
                lane.write(self.traffic.spoiled(encode_frame(Internal.REQUEST, self.traffic.request())))
                await self.stage.settle()

    async def peer(self) -> None:
        link = await self.stage.attempt(raw_link(VICTIM, self._ident(on_demand=self.one(True, False))))
        if link is not None:
            await self._talk(link.control, link.signals)

    async def _talk(self, control: RawPeer, signals: RawPeer) -> None:
        await self._involve_victim()
        if self.one(False, False, False, True):
            signals.transport.pause_reading()
        for _ in range(self.one(3, 30, 60)):
            if signals.transport.is_closing():
                break
            other = self.traffic.other_frames
            lane, draw = self.one(
                *[(signals, self.traffic.signal_frames)] * 30,
                (control, other),
                (control, other),
                (signals, other),
            )
            lane.write(draw())
            if self.one(True, False):
                await self.stage.settle()
        await self.stage.settle()

    async def _involve_victim(self) -> None:
        """The victim calls, monitors and links to a process of the attacker, so that replies and exits have an effect."""
        victim, target = self.stage.victim, Pid(ATTACKER, 1, 1)

        async def call() -> None:
            with contextlib.suppress(Exception):  # the attacker chooses the exception
                await victim.ref(target, Echo).call(Echo.echo)

        self.calls += [asyncio.create_task(call()) for _ in range(3)]
        victim.watch(target, lambda down: None)
        if (cell := victim.lowlevel.kernel.find(self.stage.targets[1])) is not None:
            victim.lowlevel.kernel.link(cell, target)
        await self.stage.settle()
        state = victim._remote.peers.get(ATTACKER)
        self.traffic.pending = [1, *(state.calls if state else ())]


def check_tables(stage: Stage) -> None:
    """Each link and monitor of a peer is known on both of its records, so the limits count it, and it ends with the link."""
    kernel, peers = stage.victim.lowlevel.kernel, stage.victim._remote.peers
    for peer in peers.values():
        assert len(peer.links) <= 2 * LIMIT + OWN, f"{len(peer.links)} links with {peer.name}"
        assert len(peer.monitored_by) <= LIMIT, f"{len(peer.monitored_by)} monitors of {peer.name}"
    for serial, cell in kernel.cells.items():
        for pid in cell.links or ():
            assert pid.node == VICTIM or (
                pid.node in peers and (serial, pid.serial) in peers[pid.node].links
            ), f"a stray link to {pid}"
        for ref in cell.monitored_by or ():
            assert ref.node == VICTIM or (
                ref.node in peers and peers[ref.node].monitored_by.get(ref.id) is cell
            ), f"a stray {ref}"
        assert cell.waiting_bytes() <= 100_000 + LINKS.message_limit_bytes, (
            f"{cell.waiting_bytes()} bytes in a mailbox"
        )
    assert len(kernel.cells) <= len(stage.targets) + LIMIT * 2, (
        f"{len(kernel.cells)} processes"
    )  # it has two names


async def _play(seed: int, records: Records) -> float:
    asyncio.get_running_loop().set_exception_handler(
        lambda _, context: logging.getLogger("quorate").error(
            "%s", context["message"], exc_info=context.get("exception") or AssertionError()
        )
    )
    async with staged(CONFIG, LINKS) as stage:
        innocent, attacker = stage.links.peer(INNOCENT), Attacker(stage, Random(seed))
        for _ in range(4):
            await attacker.attack()
            await stage.settle()
            assert not records.problems, records.problems[0]
            check_tables(stage)
        attacker.leave()
        await stage.pass_time(CONFIG.call_timeout_s + 1)
        check_tables(stage)
        await stage.check_innocent_call()
        assert stage.links.peer(INNOCENT) == innocent, "an innocent peer lost its link"
        assert list(stage.victim._remote.peers) == [INNOCENT], "the state of a peer has remained"
        assert stage.links.open_connections() == 2, "a connection has remained"
        assert all(call.done() for call in attacker.calls), "a call to a lost peer still waits"
        return stage.longest_turn_s


def play(seed: int) -> float:
    """Play one round, and return the CPU time of its longest turn. Raises `AssertionError`."""
    logger, records = logging.getLogger("quorate"), Records()
    propagated, logger.propagate = logger.propagate, False
    logger.addHandler(records)
    gc.disable()  # its pauses depend on all else in this process; a whole `Node` keeps them short
    try:
        longest_s = asyncio.run(_play(seed, records))
    finally:
        gc.enable()
        logger.removeHandler(records)
        logger.propagate = propagated
    assert not records.problems, records.problems[0]
    for text, count in records.counts.items():
        assert count <= 3 * RECORDS_LIMIT, f"{count} log records of {text!r}"
    return longest_s


def _peak_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def campaign(seed: int, seconds: float) -> int:
    """Play rounds from this seed on, at least one, and return their number. A failure names the seed that replays it."""
    first, ends_at, peak_bytes = seed, time.monotonic() + seconds, _peak_bytes()
    while seed == first or time.monotonic() < ends_at:
        try:
            blocked = all((longest_s := play(seed)) > BLOCK_S for _ in range(REPEATS))
            assert not blocked, f"the loop was blocked for {longest_s * 1000:.0f} ms"
            assert _peak_bytes() - peak_bytes < GROWTH_LIMIT_BYTES, f"memory has grown since seed {first}"
        except Exception as error:
            error.add_note(f"To replay: make fuzz SEED={seed} SECONDS=0")
            raise
        seed += 1
    return seed - first
