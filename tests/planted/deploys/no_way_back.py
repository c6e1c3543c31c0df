"""One release adds a member to an enum and stores it, so the old code cannot read the state. The mend deploys the member first."""

from dataclasses import dataclass
from enum import Enum

import quorate
from quorate.jepsen_like.testing.rehearsal import Upgrade


class Status(Enum):
    OPEN = "open"
    PAID = "paid"


class NextStatus(Enum):
    OPEN = "open"
    PAID = "paid"
    SHIPPED = "shipped"


@dataclass
class Sheet:
    status: Status = Status.OPEN


@dataclass
class NextSheet:
    status: NextStatus = NextStatus.OPEN


class Order(quorate.Durable[Sheet], name="order"):
    def pay(self) -> None:
        self.state.status = Status.PAID


class PreparedOrder(quorate.Durable[NextSheet], name="order"):
    def pay(self) -> None:
        self.state.status = NextStatus.PAID


class ShippingOrder(quorate.Durable[NextSheet], name="order"):
    def pay(self) -> None:
        self.state.status = NextStatus.SHIPPED


OLD, MENDED_OLD = [Order], [PreparedOrder]
WRONG = MENDED = Upgrade([ShippingOrder])
FOUND = "order does not start on version 1"


async def operation(node: quorate.Node, number: int) -> None:
    kind = node.exports.servers()["order"]
    await node.entity(kind, f"order {number % 3}").call(kind.pay)
