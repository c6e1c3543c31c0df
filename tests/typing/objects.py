"""The types within a `Durable`. Type checkers read this file, and nothing runs it.

Each wrong use has a suppression, which both checkers report if they do not need it.
"""

# pyright: reportUnnecessaryTypeIgnoreComment=error

from dataclasses import dataclass
from typing import assert_type

import quorate


@dataclass
class Purse:
    history: quorate.Table[int, str]
    cents: int = 0


class Mailer(quorate.Singleton[None]):
    def __init__(self, host: str, *, port: int = 25) -> None:
        self.address = host, port

    async def mail(self, text: str) -> None:
        assert_type(self.node, quorate.Node)


class Wallet(quorate.Durable[Purse], name="wallet"):
    def credit(self, cents: int) -> int:
        return cents

    async def expire(self, why: str = "") -> None:
        pass

    def the_state(self) -> None:
        assert_type(self.state, Purse)
        assert_type(self.state.history[1], str)
        self.state.cents += 1
        self.state.cents = "1"  # type: ignore[assignment]
        self.state.cent = 1  # type: ignore[attr-defined]
        self.state.history["1"] = "tea"  # type: ignore[index]
        self.state = Purse(quorate.Table())
        self.state = 5  # type: ignore[assignment]

    async def the_node(self) -> None:
        assert_type(await self.node.entity(Wallet, "b").call(Wallet.credit, 1), int)
        self.node.entity(Wallet)  # type: ignore[call-arg]
        self.node.entitiy(Wallet, "b")  # type: ignore[attr-defined]

    def the_outbox(self) -> None:
        other = self.node.entity(Wallet, "b")
        other.after_save(Wallet.credit, 1)
        other.after_save(Wallet.expire, why="old")
        other.after_save(Wallet.credit, "1")  # type: ignore[arg-type]
        other.after_save(Wallet.credit)  # type: ignore[call-arg]
        other.after_save(Mailer.mail, "hello")  # type: ignore[arg-type]

    async def the_reminders(self) -> None:
        await self.set_reminder(self.credit, 1, after_s=1)
        await self.set_reminder(Wallet.credit, 1, every_s=1, name="interest")
        await self.set_reminder(self.expire, after_s=1)
        await self.set_reminder(self.expire, "old", after_s=1)
        await self.set_reminder(self.credit, "1", after_s=1)  # type: ignore[arg-type]
        await self.set_reminder(self.credit, after_s=1)  # type: ignore[arg-type, call-arg]


def factories() -> None:
    quorate.factory(Mailer, "localhost", port=587)
    quorate.factory(Mailer, "localhost", name="mailer")
    quorate.factory(Wallet)
    quorate.factory(Mailer)  # type: ignore[call-overload]
    quorate.factory(Mailer, 25)  # type: ignore[call-overload]
    quorate.factory(Mailer, "localhost", prot=587)  # type: ignore[call-arg]
