"""A job that runs once a minute in the whole cluster, beside a FastAPI application on three servers.

In three terminals, in an empty directory (`pip install fastapi uvicorn`):

    python cron.py a
    python cron.py b
    python cron.py c

http://127.0.0.1:9201, :9202 and :9203 all show the same reports. `curl -X POST http://127.0.0.1:9201/orders` counts an order for
the next one. Kill the server that prints them: another one goes on, and makes up for a minute that was missed.
"""

import argparse
from dataclasses import dataclass
from datetime import datetime

import uvicorn
from fastapi import FastAPI, Request

import quorate
from quorate.asgi import lifespan


@dataclass(frozen=True, slots=True)
class Sales:
    """The number of orders since the last report, and the last ten reports: their times and numbers."""

    orders: int = 0
    reports: tuple[tuple[str, int], ...] = ()


class Reporter(quorate.Singleton[Sales]):
    """Only its handlers change the state, so no two changes overlap."""

    def take_over(self, state: Sales | None) -> None:
        self.sales = state or Sales()

    def hand_over(self) -> Sales:
        return self.sales

    @quorate.cron("* * * * *", missed="all")
    async def each_minute(self, at: datetime) -> None:
        await quorate.Ref.of(self).within(None).call(Reporter.report, f"{at:%Y-%m-%d %H:%M}")

    async def report(self, time: str) -> None:
        if time not in dict(self.sales.reports):  # after a crash, the job may run again for the same time
            await self._save(Sales(0, (*self.sales.reports[-9:], (time, self.sales.orders))))
            print(f"report of {time}: {self.sales.reports[-1][1]} orders", flush=True)

    async def order(self) -> int:
        await self._save(Sales(self.sales.orders + 1, self.sales.reports))
        return self.sales.orders

    @quorate.idempotent
    def read(self) -> Sales:
        return self.sales

    def reconcile(self, parked: quorate.Parked[Sales]) -> None:
        """Every change is in a checkpoint, so a node that was cut off has nothing to add."""

    async def _save(self, sales: Sales) -> None:
        await self.checkpoint(sales)
        self.sales = sales


REPORTER = quorate.Name(Reporter, "reporter")


def application(letter: str, port: int) -> FastAPI:
    nodes = {each: f"{each}@127.0.0.1:{port + number}" for number, each in enumerate("abc")}
    opened = lifespan(
        lambda: quorate.Node(
            nodes[letter],
            cookie="only-for-an-example",
            voters=list(nodes.values()),
            data_dir=f"cron-data/{letter}",
            exports=[Reporter],
        )
    )
    app = FastAPI(lifespan=opened)

    async def reporter(request: Request) -> quorate.Ref[Reporter]:
        node: quorate.Node = request.state.node
        return (await node.singleton(REPORTER)).within(15)  # the first request of all starts it, for good

    @app.get("/")
    async def reports(request: Request) -> Sales:
        return await (await reporter(request)).call(Reporter.read)

    @app.post("/orders")
    async def order(request: Request) -> int:
        return await (await reporter(request)).call(Reporter.order)

    return app


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("node", choices="abc")
    parser.add_argument(
        "port", nargs="?", type=int, default=9101, help="port of node a (9101); HTTP is 100 higher"
    )
    given = parser.parse_args()
    uvicorn.run(application(given.node, given.port), port=given.port + 100 + "abc".index(given.node))
