"""An Ethernet switch with faults, which `netns.py` runs as a program in a network namespace of its own.

    python switch.py MACHINES

Machine `i` is behind the interface `port{i}`, and its MAC address ends in the byte `i`. Frames of one link keep their
order. The switch exits when its standard input closes. Until then, it answers each line of JSON with one line:

    request:  [id, null]  or  [id, [[from, to, {the fields of a Shape}], ...]], which replaces all faults
    reply:    [id, [[from, to, {the fields of Counts}], ...]]

It imports only the standard library, so that it starts quickly and needs no search path.
"""

import json
import os
import random
import select
import socket
import sys
import time
from collections import Counter, deque
from contextlib import suppress
from typing import Any

_SOL_PACKET, _PACKET_VNET_HDR, _ETH_P_IP, _SO_RCVBUFFORCE = 263, 15, 0x0800, 33
_TARGET = 10 + 5  # the last byte of the target's MAC address, after the header with the offload state
_FRAME_BYTES = 1 << 17
_QUEUE_BYTES = 4 << 20  # of each link and each port; frames beyond that are dropped
_BACKLOG_S = 0.25  # a link of limited bandwidth queues this much, like a router
_BACKLOG_BYTES = 1 << 15  # but at least this


class Wire:
    """One direction of a link: its faults, the frames that are under way, and the evidence."""

    def __init__(self, port: socket.socket) -> None:
        self.counts: Counter[str] = Counter()
        self._port = port
        self._shape: dict[str, Any] = {}
        self._frames: deque[tuple[float, float, bytes]] = deque()  # arrival, share of the jitter, frame
        self._held_bytes = 0
        self._free_at = 0.0

    def reshape(self, shape: dict[str, Any], now: float) -> None:
        if shape == self._shape:
            return
        self._shape, self._free_at = shape, now
        if shape.get("cut"):
            self.counts["blocked"] += len(self._frames)
            self._frames.clear()
            self._held_bytes = 0

    def take(self, frame: bytes, now: float) -> bool:
        """Send, drop or queue a frame. Return whether it was queued."""
        shape = self._shape
        if not shape and not self._frames:
            self._send(frame)
        elif shape.get("cut"):
            self.counts["blocked"] += 1
        elif random.random() < shape.get("loss", 0):
            self.counts["lost"] += 1
        elif self._held_bytes >= self._room_bytes():
            self.counts["throttled"] += 1
        else:
            self._frames.append((now, random.random(), frame))
            self._held_bytes += len(frame)
            return True
        return False

    def pump(self, now: float) -> float | None:
        """Send the frames that are due, and return when the next one is."""
        shape = self._shape
        while self._frames:
            arrived, jitter, frame = self._frames[0]
            due = delayed = arrived + shape.get("delay_s", 0) + jitter * shape.get("jitter_s", 0)
            if rate := shape.get("bytes_per_s"):
                due = max(due, self._free_at) + len(frame) / rate
            if now < due:
                return float(due)
            self._frames.popleft()
            self._held_bytes -= len(frame)
            self._free_at = due
            self.counts["delayed"] += delayed > arrived
            self.counts["throttled"] += due > delayed
            self._send(frame)
        return None

    def _room_bytes(self) -> float:
        if rate := self._shape.get("bytes_per_s"):
            seconds = _BACKLOG_S + self._shape["delay_s"] + self._shape["jitter_s"]
            return float(min(_QUEUE_BYTES, max(_BACKLOG_BYTES, rate * seconds)))
        return _QUEUE_BYTES

    def _send(self, frame: bytes) -> None:
        with suppress(OSError):  # the receiver's queue is full
            self._port.send(frame)


class Switch:
    def __init__(self, machines: int) -> None:
        self._ports = [_open_port(f"port{index}") for index in range(machines)]
        self._wires = {
            (a, b): Wire(self._ports[b]) for a in range(machines) for b in range(machines) if a != b
        }
        self._busy: set[Wire] = set()

    def run(self) -> None:
        poll = select.poll()
        machines = {port.fileno(): index for index, port in enumerate(self._ports)}
        for descriptor in (0, *machines):
            poll.register(descriptor, select.POLLIN)
        unread = b""
        while True:
            for descriptor, _ in poll.poll(self._pump()):
                if descriptor != 0:
                    self._receive(machines[descriptor])
                    continue
                if not (data := os.read(0, 1 << 16)):
                    return
                *requests, unread = (unread + data).split(b"\n")
                for request in requests:
                    print(json.dumps(self._answer(*json.loads(request))), flush=True)

    def _pump(self) -> float | None:
        """Send what is due, and return the milliseconds until more is."""
        if not self._busy:
            return None
        now = time.monotonic()
        dues = {wire: due for wire in self._busy if (due := wire.pump(now)) is not None}
        self._busy = set(dues)
        return min(min(dues.values()) - now, 60) * 1000 if dues else None

    def _receive(self, source: int) -> None:
        try:
            frame = self._ports[source].recv(_FRAME_BYTES)
        except OSError:
            return
        wire = self._wires.get((source, frame[_TARGET]))
        unicast = not frame[_TARGET - 5] & 1
        if wire is not None and unicast and wire.take(frame, time.monotonic()):
            self._busy.add(wire)

    def _answer(self, request_id: int, shapes: list[tuple[int, int, dict[str, Any]]] | None) -> object:
        if shapes is not None:
            named, now = {(a, b): shape for a, b, shape in shapes}, time.monotonic()
            for link, wire in self._wires.items():
                wire.reshape(named.get(link, {}), now)
        return request_id, [(*link, wire.counts) for link, wire in self._wires.items() if wire.counts.total()]


def _open_port(interface: str) -> socket.socket:
    if sys.platform != "linux":
        raise OSError("the switch needs the packet sockets of Linux")
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
    port.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)  # veth leaves checksums and segmentation undone
    try:
        port.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _QUEUE_BYTES)
    except PermissionError:  # without root, net.core.rmem_max is the limit
        port.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _QUEUE_BYTES)
    port.bind((interface, _ETH_P_IP))
    port.setblocking(False)
    return port


if __name__ == "__main__":
    Switch(int(sys.argv[1])).run()
