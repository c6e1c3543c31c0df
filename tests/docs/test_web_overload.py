"""The web application of `integrations.md`, as printed, on a simulated node."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import httpx
import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate

from .pages import DOCS, blocks


class Ledger(quorate.Singleton[None]):
    balance = 0

    async def post(self, amount: int) -> int:
        await asyncio.sleep(0.1)
        self.balance += amount
        return self.balance


@quorate.only_one("poller")
async def poll(own):
    await asyncio.Event().wait()


@pytest.mark.long
def test_requests_beyond_the_capacity_get_a_503_and_change_nothing():
    program = {"poll": poll, "Ledger": Ledger, "LEDGER": quorate.Name(Ledger, "ledger")}
    program["os"] = SimpleNamespace(environ={"DATABASE_URL": "memory"})
    exec(blocks((DOCS / "integrations.md").read_text(), "python")[0], program)  # noqa: S102 -- our own page

    async def burst(node):
        async def app(scope, receive, send):
            await program["app"](scope | {"state": {"node": node}}, receive, send)

        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://127.0.0.1") as web:
            await web.post("/ledger/0")
            requests = []
            for _ in range(200):
                requests.append(asyncio.create_task(web.post("/ledger/1")))
                await asyncio.sleep(1 / 30)  # three times the capacity
            replies = await asyncio.gather(*requests)
            # The last calls before the first refusal time out. They are carried out, so they must get no 503.
            codes = Counter(one.status_code for one in replies)
            assert set(codes) == {200, 503, 504}
            assert {one.status_code for one in replies if "Retry-After" in one.headers} == {503}
            assert (await web.post("/ledger/0")).json() == codes[200] + codes[504]

    async def main():
        async with Simulation(exports=[Ledger]) as sim:
            await sim.start("n1", burst(sim.node("n1")))

    simulate(main)
