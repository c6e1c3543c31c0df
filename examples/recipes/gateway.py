"""A gateway of connections, in which a device's newest connection wins. `lamp.py` is the device.

Follow the set-up in `docs/recipes.md`, and then run the commands below in one terminal.

The bug: a device reconnects to another server while its old socket still looks open. Commands go to the dead socket.

The cure: each connection is a process with the device's name. With `replace=True`, the newest connection wins.

Start two gateways and a lamp, and send a command:

```sh
python gateway.py serve 8001 & a=$!
python gateway.py serve 8002 & b=$!
python lamp.py old 8001 & old=$!
```

```sh
python gateway.py blink lamp
```

Freeze the lamp, so that its socket stays open, and connect again:

```sh
kill -STOP $old; python lamp.py new 8002 8001 & new=$!
```

```sh
python gateway.py blink lamp
```

```text
new lamp, port 8002: blink
```

Kill it. The lamp returns to the first gateway:

```sh
kill -9 $b
```

```sh
python gateway.py blink lamp
```

```sh
kill -9 $old $new; kill $a; wait $a
```

Promised: one connection has the name. The former process exits, even in the middle of a command. With `on_lost="regain"`, sockets stay
open while the store is unavailable, and get their names back.

Limits:

- A device that vanishes keeps its name until its socket fails, so send heartbeats.
- Do not call `unregister` with the name when a socket closes: a newer connection may have it.

`examples/gateway.py` allows concurrent commands.
"""

import asyncio
import sys
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import quorate


class Device(quorate.GenServer):
    def __init__(self, writer: asyncio.StreamWriter, answers: asyncio.Queue[str]) -> None:
        self.writer, self.answers = writer, answers

    async def ask(self, command: str) -> str:  # one at a time
        self.writer.write(f"{command}\n".encode())
        with suppress(TimeoutError):
            async with asyncio.timeout(4):  # a call waits for 5 s
                return await self.answers.get()
        raise quorate.Exit("shutdown")  # or the next command would get the late answer

    def handle_info(self, message: object) -> None:
        pass  # ClaimLost and ClaimRegained

    def terminate(self, reason: object) -> None:  # also when it is replaced
        self.writer.transport.abort()


async def serve(node: quorate.Node, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    answers: asyncio.Queue[str] = asyncio.Queue()
    device = await node.start(Device, writer, answers)
    try:
        if device_id := (await reader.readline()).decode().strip():  # check its credentials here
            await node.registry.register(f"device/{device_id}", device, replace=True, on_lost="regain")
            async for line in reader:
                answers.put_nowait(line.decode().strip())
    except (OSError, quorate.QuorateError) as error:  # such as NoQuorum; the device will reconnect
        print(f"closing a connection: {error}")
    finally:
        node.exit(device.pid, "shutdown")  # frees the name, unless a newer connection has it


async def main(action: str, argument: str) -> None:
    async with quorate.Node(store=Path(__file__).with_name("quorate.db")) as node:
        await node.ready()
        if action == "serve":
            with closing(await asyncio.start_server(partial(serve, node), "127.0.0.1", int(argument))):
                raise await node.failed()  # waits until the process is stopped
        try:  # on any node
            device = await node.registry.whereis(f"device/{argument}")
            print("offline" if device is None else await device.call(Device.ask, action))
        except quorate.QuorateError as error:
            print("not sent" if error.outcome == "no" else "the device may have got it")


if __name__ == "__main__":
    quorate.run(main(*sys.argv[1:]))
