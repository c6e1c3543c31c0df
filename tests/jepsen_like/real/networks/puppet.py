"""A program that knows nothing of the harness. Each line of its input is a call of one of its functions, in JSON."""

import json
import os
import select
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress

sockets: dict[str, socket.socket] = {}


def listen(name: str, host: str, port: int) -> None:
    sockets[name] = socket.create_server(
        (host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET
    )


def accept(name: str, listener: str) -> None:
    sockets[name] = sockets[listener].accept()[0]


def dial(name: str, host: str, port: int) -> None:
    """Begin to connect. The first `send` or `receive` waits for the result."""
    sockets[name] = socket.socket()
    sockets[name].setblocking(False)
    with suppress(BlockingIOError):
        sockets[name].connect((host, port))
    sockets[name].setblocking(True)


def send(name: str, text: str) -> None:
    sockets[name].sendall(text.encode())


def receive(name: str, size: int) -> str:
    data = b""
    while len(data) < size and (more := sockets[name].recv(size - len(data))):
        data += more
    return data.decode()


def readable(name: str) -> bool:
    return bool(select.select([sockets[name]], [], [], 0)[0])


def numbers(count: int) -> str:
    return "".join(f"{number:08}" for number in range(count))


def stream(name: str, count: int) -> None:
    """Send numbers in the background, in many pieces."""

    def pieces(text: str) -> None:
        for start in range(0, len(text), 1000):
            send(name, text[start : start + 1000])

    threading.Thread(target=pieces, args=[numbers(count)], daemon=True).start()


def intact(name: str, count: int) -> bool:
    return receive(name, 8 * count) == numbers(count)


def flood(name: str, limit: int) -> int:
    """Send until the socket has had no room for a while, and return the number of bytes."""
    sent = 0
    while sent < limit and select.select([], [sockets[name]], [], 0.2)[1]:
        with suppress(BlockingIOError):
            sent += sockets[name].send(bytes(1 << 16), socket.MSG_DONTWAIT)
    return sent


def drain(name: str) -> int:
    return sum(map(len, iter(lambda: sockets[name].recv(1 << 16), b"")))


def close(name: str) -> None:
    sockets.pop(name).close()


def abort(name: str) -> None:
    sockets[name].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    close(name)


def finish(name: str) -> None:
    sockets[name].shutdown(socket.SHUT_WR)


def pid() -> int:
    return os.getpid()


def fork() -> None:
    """Continue in a child process."""
    if os.fork():
        os.wait()
        os._exit(0)


def daemonise() -> None:
    """Continue in a process that has lost its parent and its session."""
    parent = os.getpid()
    if os.fork():
        os._exit(0)
    os.setsid()
    while os.getppid() == parent:
        time.sleep(0.001)


if __name__ == "__main__":
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        function: Callable[..., object] = globals()[name]
        try:
            result = function(*arguments)
        except OSError as error:
            result = type(error).__name__
        print(json.dumps(result), flush=True)
