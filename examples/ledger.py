"""A ledger that runs on exactly one of three nodes, and keeps its balance whatever happens to them.

In three terminals, in an empty directory:

    python ledger.py a
    python ledger.py b
    python ledger.py c

Each node posts 1 every second, and prints the balance and the node that runs the ledger. Stop that node with Ctrl-C or
`kill -9`. After a moment the others continue, and no acknowledged posting is missing. Then start the node again: it rejoins.

The same nodes without this `main`, started by the `quorate` command:

    quorate node --name a@127.0.0.1:9101 --voters a@127.0.0.1:9101,b@127.0.0.1:9102,c@127.0.0.1:9103 \
        --data-dir ledger-data/a --export ledger:Ledger --preset local
"""

import argparse
import asyncio
import sys
from dataclasses import dataclass
from pathlib import Path

import quorate


@dataclass
class Entry:
    """The result of a posting."""

    balance: int
    node: str
    fence: int


@dataclass
class Books:
    balance: int = 0


class Ledger(quorate.Durable[Books]):
    """The cluster runs exactly one of it."""

    def post(self, amount: int) -> Entry:
        self.state.balance += amount  # saved before the reply
        return Entry(self.state.balance, self.pid.node, self.fence)


LEDGER = quorate.Name(Ledger, "billing/ledger")


async def main(letter: str, base_port: int) -> None:
    nodes = {each: f"{each}@127.0.0.1:{base_port + number}" for number, each in enumerate("abc")}
    async with quorate.Node(
        nodes[letter],
        cookie="only-for-an-example",
        voters=list(nodes.values()),
        data_dir=Path("ledger-data") / letter,
        exports=[Ledger],
        preset="local",
    ) as node:
        print(
            f"{node.name} waits for other nodes: for both at the very first start, later for one", flush=True
        )
        await node.ready(timeout_s=600)
        while True:
            try:
                ledger = await node.singleton(LEDGER)
                entry = await ledger.within(2.0).call(Ledger.post, 1)
                print(f"balance {entry.balance:5}  on {entry.node} (fence {entry.fence})", flush=True)
            except quorate.QuorateError as error:  # the node of the ledger died, or there is no majority
                print(
                    f"no acknowledgement: {error}", flush=True
                )  # the error says whether it may have happened
            await asyncio.sleep(1.0)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("node", choices="abc")
    parser.add_argument(
        "port", nargs="?", type=int, default=9101, help="port of node a, the same for all nodes (9101)"
    )
    given = parser.parse_args()
    try:
        quorate.run(main(given.node, given.port))
    except KeyboardInterrupt:
        print("stopped; the other nodes go on")
    except quorate.QuorateError as error:
        sys.exit(str(error))
