"""The trace of a run: a hash of everything that happened, and optionally one line for each event.

Two runs of one seed have the same hash. If they differ, something other than the seed influenced them: run both with
`--trace`, and compare the lines to see where they diverge.
"""

import re
import struct
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from zlib import crc32

_DELIVERY = struct.Struct("<dHHII")
_DELIVERY_LINE = re.compile(r"(\d+\.\d+) n(\d+)->n(\d+) (\d+) bytes [0-9a-f]{8}")


class Trace:
    """Records the events of a run. With `keep` it also keeps their lines, which costs time and memory."""

    def __init__(self, *, keep: bool = False) -> None:
        self._hash = blake2b(digest_size=16)
        self.lines: list[str] | None = [] if keep else None

    def delivery(self, now: float, source: int, target: int, data: bytes) -> None:
        """Record that data reached a simulated process."""
        self._hash.update(_DELIVERY.pack(now, source, target, len(data), crc32(data)))
        if self.lines is not None:
            self.lines.append(f"{now:.6f} n{source}->n{target} {len(data)} bytes {crc32(data):08x}")

    def event(self, now: float, text: str) -> None:
        """Record any other event."""
        self._hash.update(f"{now!r} {text}\n".encode("utf-8", "surrogatepass"))
        if self.lines is not None:
            self.lines.append(f"{now:.6f} {text}")

    def hexdigest(self) -> str:
        """The hash of everything recorded so far."""
        return self._hash.hexdigest()


def deliveries(lines: Iterable[str]) -> Iterator[tuple[int, int, int, int]]:
    """Yield the deliveries in a trace: the time in ns (exact to 1 µs), the numbers of both hosts, and the size."""
    for line in lines:
        if found := _DELIVERY_LINE.fullmatch(line):
            yield round(float(found[1]) * 1e9), int(found[2]), int(found[3]), int(found[4])
