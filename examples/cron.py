"""A job that runs once a minute in the whole cluster, beside a FastAPI application on three servers.

In three terminals, in an empty directory (`pip install fastapi uvicorn`):

    python cron.py a
    python cron.py b
    python cron.py c

http://127.0.0.1:9201, :9202 and :9203 all show the same reports. `curl -X POST http://127.0.0.1:9201/orders` counts an order for
the next one. Kill the server that prints them: another one takes over, and makes up for a minute that was missed.
"""

import argparse
from dataclasses import dataclass, field
from datetime import datetime

import uvicorn
from fastapi import FastAPI, Request

import quorate
from quorate.asgi import lifespan


@dataclass
class Sales:
    """The number of orders since the last report, and the last ten reports: their times and numbers."""

    orders: int = 0
    reports: list[tuple[str, int]] = field(default_factory=list[tuple[str, int]])


class Reporter(quorate.Durable[Sales]):
    """Counts orders, and reports them each minute."""

    @quorate.cron("* * * * *", missed="all")
    async def report(self, at: datetime) -> None:
        time = f"{at:%Y-%m-%d %H:%M}"
        async with quorate.transaction():  # a job runs concurrently with the calls
            if time in dict(self.state.reports):  # after a crash, the job may run again for the same time
                return
            orders, self.state.orders = self.state.orders, 0
            self.state.reports.append((time, orders))
            del self.state.reports[:-10]
        print(f"report of {time}: {orders} orders", flush=True)

    def order(self) -> int:
        self.state.orders += 1
        return self.state.orders

    @quorate.idempotent
    def read(self) -> Sales:
        return self.state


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
