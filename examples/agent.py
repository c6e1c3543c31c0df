"""An agent's session that survives the death of its node in the middle of a tool call.

In three terminals, in an empty directory:

    python agent.py a
    python agent.py b
    python agent.py c

One node works through the plan. Kill it with `kill -9` while it says "calling". Another node calls that tool again with the same
key, so that the tool does its work only once, and goes on. All nodes print the result. Delete `agent-data` to begin anew.
"""

import argparse
import asyncio
import sys
from pathlib import Path

import quorate

PLAN = ["search flights", "book a flight", "book a hotel", "send the itinerary"]


class Tools:
    """Stands for services outside of the cluster. They remember the key of each request, as payment services do."""

    def __init__(self, folder: Path, seconds: float) -> None:
        self.folder, self.seconds = folder, seconds

    async def call(self, step: str, key: str) -> str:
        self.folder.mkdir(parents=True, exist_ok=True)
        try:
            (self.folder / key).touch(exist_ok=False)
        except FileExistsError:
            return f"{step}: was done before"
        print(f"calling: {step}", flush=True)
        await asyncio.sleep(self.seconds)
        return f"{step}: done"


class Session(quorate.Singleton[list[str]]):
    """Its state is the results so far. A real agent also saves each decision of its model before it acts on it."""

    def __init__(self, tools: Tools) -> None:
        self.tools = tools

    def take_over(self, state: list[str] | None) -> None:
        self.results = state or []

    def hand_over(self) -> list[str]:
        return self.results

    async def run(self) -> None:
        for number in range(len(self.results), len(PLAN)):
            results = [*self.results, await self.tools.call(PLAN[number], key=f"{self.name}-{number}")]
            await self.checkpoint(results)
            self.results = results

    @quorate.idempotent
    def progress(self) -> list[str]:
        return self.results

    def reconcile(self, parked: quorate.Parked[list[str]]) -> None:
        """Every result is in a checkpoint, so a node that was cut off has nothing to add."""


async def main(letter: str, port: int, seconds: float) -> None:
    nodes = {each: f"{each}@127.0.0.1:{port + number}" for number, each in enumerate("abc")}
    async with quorate.Node(
        nodes[letter],
        cookie="only-for-an-example",
        voters=list(nodes.values()),
        data_dir=f"agent-data/{letter}",
        exports=[quorate.factory(Session, Tools(Path("agent-data/tools"), seconds))],
    ) as node:
        print(
            f"{node.name} waits for other nodes: for both at the very first start, later for one", flush=True
        )
        await node.ready(timeout_s=600)
        session = (await node.singleton(quorate.Name(Session, "trip"), timeout_s=60)).within(60)
        while len(results := await session.call(Session.progress)) < len(PLAN):  # noqa: ASYNC110 -- it asks another node
            await asyncio.sleep(0.5)
        print(f"finished: {'; '.join(results)}", flush=True)
        raise await node.failed()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("node", choices="abc")
    parser.add_argument("port", nargs="?", type=int, default=9101, help="port of node a (9101)")
    parser.add_argument("--seconds", type=float, default=8.0, help="how long each tool takes (8)")
    given = parser.parse_args()
    try:
        quorate.run(main(given.node, given.port, given.seconds))
    except KeyboardInterrupt:
        print("stopped")
    except quorate.QuorateError as error:
        sys.exit(str(error))
