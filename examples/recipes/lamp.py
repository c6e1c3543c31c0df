"""A device for `gateway.py`. `python lamp.py LABEL PORT...` tries the ports in turn, and answers each command."""

import itertools
import socket
import sys
import time
from contextlib import suppress

for port in itertools.cycle(sys.argv[2:]):
    with suppress(OSError), socket.create_connection(("127.0.0.1", int(port))) as link:
        link.sendall(b"lamp\n")
        for command in link.makefile():
            link.sendall(f"{sys.argv[1]} lamp, port {port}: {command}".encode())
    time.sleep(0.5)
