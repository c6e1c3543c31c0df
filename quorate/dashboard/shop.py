"""The application of `quorate ui --demo`: the counters of the demo, and a shop with jobs and entities."""

from contextlib import suppress
from dataclasses import dataclass, field

from quorate.core import CallError, sleep
from quorate.demo.workload import RETRY_S, Counter, Demo, for_each
from quorate.durable import Durable
from quorate.jepsen_like.workloads import RunContext
from quorate.registry import Singleton, cron, every

CARTS = 60
COURIERS = 4
GOODS: tuple[str, ...] = ("tea", "honey", "oats", "figs")
DAY_S = 24 * 3600


@every(10, name="prices/fetch")
async def fetch_prices(own: Singleton[None]) -> None:
    await sleep(own.node.lowlevel.runtime.clock, 0.3)


@cron("0 3 * * *", name="reports/nightly")
async def report(own: Singleton[None]) -> None:
    await sleep(own.node.lowlevel.runtime.clock, 2)


@cron("0 6 1 1 *", name="invoices/send")
async def send_invoices() -> None:
    """Run it on the page to see a failure."""
    raise ConnectionError("the mail server does not answer")


@dataclass
class Order:
    customer: str = ""
    goods: dict[str, int] = field(default_factory=dict[str, int])


class Cart(Durable[Order], name="Cart"):
    def fill(self, customer: str, goods: dict[str, int]) -> None:
        self.state.customer = customer
        self.state.goods = goods
        self.set_reminder(self.expire, after_s=DAY_S)

    def expire(self) -> None:
        self.retire()


@dataclass
class Round:
    district: str = ""


class Courier(Durable[Round], name="Courier"):
    def assign(self, district: str) -> None:
        self.state.district = district


class Shop(Demo):
    exports = (Counter, Cart, Courier, fetch_prices, report, send_invoices)  # type: ignore[assignment]  # more than the demo's

    async def fill_cart(
        self, context: RunContext, node: str, key: str, customer: str, goods: dict[str, int]
    ) -> None:
        await context.node(node).entity(Cart, key).call(Cart.fill, customer, goods)

    async def fill_carts(self, context: RunContext, node: str) -> None:
        """Create the entities. Those of `Courier` have numbers as keys."""
        here = context.node(node)

        async def create(text: str) -> None:
            number = int(text)
            goods = dict.fromkeys(GOODS[: 1 + number % len(GOODS)], 1 + number % 3)
            while True:
                with suppress(CallError):
                    await self.fill_cart(context, node, f"user-{number}", f"Customer {number}", goods)
                    if number < COURIERS:
                        await here.entity(Courier, number).call(Courier.assign, f"District {number}")
                    return
                await context.sleep(RETRY_S)

        await for_each(map(str, range(CARTS)), create)
