"""Draws what an attacker sends: valid values, signals and frames, mutations of them, and noise."""

import struct
from collections.abc import Iterator
from datetime import UTC, datetime
from decimal import Decimal
from random import Random
from typing import Any

import msgpack

from quorate.core import Alias, Codec, Down, EncodeError, Exports, MonitorRef, Pid, RemoteName, TooLarge
from quorate.core.distribution import signals
from quorate.core.lanes.fragments import SLOTS, announcement, cut
from quorate.core.lanes.send_queue import BATCH_SIGNALS
from quorate.core.values.codec import Code
from quorate.core.values.frames import FRAME_BYTES, Channel, Internal, encode_frame
from quorate.core.values.packing import pack

from .stage import ATTACKER, INNOCENT, VICTIM, Mode, Note

EDGES = [0, 1, -1, 127, 255, 256, 2**16, 2**31, 2**32 - 1, 2**63 - 1, 2**63, 2**64 - 1, -(2**63)]
WORDS = [
    "",
    "echo",
    "Echo",
    "idle",
    "brief",
    "Note",
    "Mode",
    "kill",
    "__init__",
    "os.system",
    "\0",
    "%s",
    "é" * 300,
]
ODD_NUMBERS = [Decimal("sNaN"), Decimal("sNaN"), Decimal(1), 1.0, True, Mode(1)]
SERVICES = ["quorate.task.start", "quorate.task.stop", "quorate.sys"]


class Traffic:
    """`pending` has the numbers of the victim's calls to the attacker."""

    def __init__(self, random: Random, exports: Exports) -> None:
        self.random = random
        self.pending = [1]
        self._codec = Codec(exports)
        self._spoils = random.choice(
            [0.0, 0.0, 0.002, 0.05]
        )  # most damage ends the link, so some rounds have none

    def one(self, *choices: Any) -> Any:
        return self.random.choice(choices)

    def noise(self) -> bytes:
        return self.random.randbytes(self.one(0, 1, 5, 8, 9, 40, 300, 5000))

    def mutated(self, data: bytes) -> bytes:
        out = bytearray(data)
        for _ in range(self.one(1, 1, 2, 8)):
            at = self.random.randint(0, len(out)) if self.random.random() < 0.8 else self.one(0, len(out))
            edge = struct.pack(">Q", self.one(*EDGES) % 2**64)[-self.one(1, 2, 4) :]
            size, new = self.one(
                (1, self.random.randbytes(1)),
                (1, bytes(byte ^ 1 << self.random.randrange(8) for byte in out[at : at + 1])),
                (len(edge), edge),
                (self.one(1, 4, len(out)), b""),
                (0, self.one(self.noise(), out[at : at + 20], b"\x91" * 2000)),
            )
            out[at : at + size] = new
        return bytes(out)

    def spoiled(self, data: bytes) -> bytes:
        return self.mutated(data) if self.random.random() < self._spoils else data

    # -- values --------------------------------------------------------------------------------------------

    def number(self) -> int:
        return self.random.randrange(self.one(2, 5, 5, 12, 2**62))

    def wild_number(self) -> int:
        return int(self.one(self.number(), self.one(*EDGES), 2**70))

    def node(self) -> str:
        return str(
            self.one(
                VICTIM, ATTACKER, INNOCENT, f"x@127.0.0.2:{self.random.randrange(70_000)}", self.one(*WORDS)
            )
        )

    def pid(self) -> Pid:
        return Pid(self.node(), self.one(1, 1, self.wild_number()), self.wild_number())

    def value(self, depth: int = 3) -> Any:
        """A value that the codec can encode."""
        kind = self.random.randrange(10 if depth else 6)
        if kind < 5:
            return self.one(
                None, True, 1.5, self.wild_number(), self.one(*WORDS), bytes(self.one(0, 9, 9, 3000))
            )
        if kind == 5:
            pid = self.pid()
            down = Down(MonitorRef(VICTIM, 1, 1), pid, "kill")
            others = (
                RemoteName(pid.node, "x"),
                Alias(pid.node, 1, 1),
                Mode(3),
                Note,
                datetime.fromtimestamp(0, UTC),
            )
            return self.one(pid, down, KeyError("x"), frozenset((1, "a")), *others)
        parts = [self.value(depth - 1) for _ in range(self.random.randrange(4))]
        return (parts, tuple(parts), dict(enumerate(parts)), Note(parts))[kind - 6]

    def encoded(self, value: object) -> bytes:
        try:
            return self._codec.encode(value)
        except EncodeError, TooLarge:
            return b"\xc0"

    def raw_value(self, depth: int = 2) -> bytes:
        """Well-formed msgpack, often with an extension whose body is wrong, so that the link survives it."""
        kind = self.random.randrange(8 if depth else 4)
        if kind < 4:
            return self.encoded(self.value())
        if kind == 4:
            return _array([self.raw_value(depth - 1) for _ in range(self.random.randrange(7))])
        body = self.raw_value(depth - 1)
        code = self.one(*Code, self.random.randrange(128))
        return pack(msgpack.ExtType(code, self.mutated(body) if kind == 5 else body))

    # -- signals -------------------------------------------------------------------------------------------

    def signal(self, op: int) -> bytes:
        if op not in signals.SHAPES:
            return _array([self.encoded(op), self.raw_value()])
        types, count = signals.SHAPES[op]
        fields = self._fields(op) or [self._field(kind) for kind in types]
        if self.random.random() < self._spoils:
            fields[self.random.randrange(len(fields))] = self.value()
        parts = [self.encoded(field) for field in (op, *fields)]
        parts += [self.raw_value() for _ in range(1 + len(types) + count - len(parts))]
        if self.random.random() < 2 * self._spoils:
            parts[self.random.randrange(1 + len(types))] = self.encoded(self.one(*ODD_NUMBERS))
        return self.spoiled(_array(parts))

    def _field(self, kind: type) -> object:
        if kind is int:
            return self.one(1, self.number())
        return self.one(self.node(), *WORDS[:3]) if kind is str else self._body()

    def _body(self) -> bytes:
        return bytes(
            self.one(self.raw_value(), self.raw_value(), self.encoded("kill"), b"", self.noise()[:40])
        )

    def _fields(self, op: int) -> list[Any]:
        """Fields that get past the first checks. Empty if any of the right types do."""
        number, creation = self.number, self.one(1, 1, 1, 1, 2)
        arguments = self.one([[self.value()], {}], [[], {}], [[], {"value": self.value()}], [])
        match op:
            case signals.CALL:
                to, method = number(), self.one("echo", "echo", self.one(*WORDS))
                if self.random.random() < 0.4:
                    to, method, arguments = 0, *self._service()
                chain = [[self.node(), 1, number()] for _ in range(self.one(0, 0, 1, 3))]
                reply = [number(), self.one("", "", self.node()), self.one(1, 1, number())]
                return [to, creation, self.one("", "", "", "x"), method, *reply, chain, *arguments]
            case signals.START:
                return [self.one(*WORDS[2:6]), number(), 1, *arguments]
            case signals.REPLY:
                return [self.one(*self.pending), creation]
            case signals.FORWARDED:
                return [self.one(*self.pending), creation, self.node()]
            case signals.FAILURE:
                texts = [self.one(*WORDS) for _ in range(3)]
                body = self.one(
                    texts, texts[0], ["OSError", [self.value()], *texts], [texts[0], self.value()]
                )
                return [self.one(*self.pending), creation, self.random.randrange(12), self.encoded(body)]
            case signals.LINK:
                return [number(), number(), creation]
            case _:
                return []

    def _service(self) -> tuple[str, list[Any]]:
        method = self.one(*SERVICES)
        packed = self.one(self.encoded([[self.value()], {}]), self._body())
        args = [
            [self.one("idle", "brief", "Echo"), packed, self.one(None, self.pid()), self.wild_number()],
            [ATTACKER, 1, self.one(self.number(), self.value())],
            [
                self.one("get_state", "suspend", "resume", "statistics", "trace", "replace_state"),
                Pid(VICTIM, 1, 1),
                True,
                self.value(),
            ],
        ][SERVICES.index(method)]
        return method, [args, {}]

    # -- frames --------------------------------------------------------------------------------------------

    def signal_frames(self) -> bytes:
        """One signal, a batch of various ones, a flood of one kind, or a signal in fragments."""
        ops = [*signals.SHAPES, signals.CALL, signals.CALL, 99]
        op, kind = self.one(*ops), self.random.randrange(12)
        if kind < 5:
            return self._frames(self.signal(op))
        if kind < 10:
            return self._frames(_batch([self.signal(self.one(*ops)) for _ in range(self.one(2, 5, 20))]))
        if kind == 10:
            some = [self.signal(op) for _ in range(self.one(1, 32))]
            count = max(1, min(BATCH_SIGNALS, (FRAME_BYTES - 3) // max(1, *map(len, some))))
            return self._frames(_batch(self.random.choices(some, k=count))) * int(self.one(1, 1, 4))
        if self.random.random() < 0.05:  # many fields, each of which is too small to be counted
            field = pack([msgpack.ExtType(Code.SET, b"\x90")] * 4000 + [bytes(8000)])
            invalid = pack(msgpack.ExtType(Code.SET, b"\xc0"))
            return self._frames(_array([pack(signals.SEND_NAME), pack("x"), invalid, *[field] * 12]))
        attached = pack(msgpack.ExtType(Code.ATTACHMENT, self.encoded(self.one(0, 0, 1, -1))))
        send = _array([*map(self.encoded, (signals.SEND, self.number(), 1)), attached])
        return b"".join(
            self._fragments([self.one(send, self.signal(op)), bytes(self.one(1, 70_000, 600_000))])
        )

    def _frames(self, payload: bytes) -> bytes:
        if len(payload) > FRAME_BYTES or self.random.random() < 0.05:
            return b"".join(self._fragments([payload]))
        return self.spoiled(encode_frame(Channel.SIGNALS, payload))

    def _fragments(self, parts: list[bytes]) -> Iterator[bytes]:
        slot = self.random.randrange(SLOTS)
        yield encode_frame(Internal.BEGIN, self.spoiled(announcement(slot, parts)))
        for part in parts:
            for piece in cut([part], max(len(part) // 50, self.one(1, 100, 60_000))):
                if self.random.random() >= self._spoils:
                    yield encode_frame(Internal.FRAGMENT, self.spoiled(bytes([slot]) + piece))

    def other_frames(self) -> bytes:
        """Frames of the link itself, of the command-line client, and of other channels."""
        sizes = [self.one(*EDGES) % 2**32 for _ in range(self.one(1, 2, 5))]
        channel, payload = self.one(
            (Internal.PROBE, bytes(8)),
            (Internal.NAMES, self.encoded([self.node() for _ in range(self.one(1, 20))])),
            (Internal.BEGIN, struct.pack(f">B{len(sizes)}I", self.number() % 256, *sizes)),
            (Internal.REQUEST, self.request()),
            (self.one(*Internal, *Channel, 0, 255), self.one(self.noise(), self.raw_value())),
        )
        return self.spoiled(encode_frame(channel, self.spoiled(payload))) * int(self.one(1, 1, 1, 100))

    def request(self) -> bytes:
        return _array(
            [self.encoded(self.number()), self.encoded(self.one(*WORDS)), self.one(b"\xc0", self.raw_value())]
        )


def _array(parts: list[bytes]) -> bytes:
    return bytes([0x90 + len(parts)]) + b"".join(parts)


def _batch(parts: list[bytes]) -> bytes:
    return struct.pack(">BH", 0xDC, len(parts)) + b"".join(parts)
