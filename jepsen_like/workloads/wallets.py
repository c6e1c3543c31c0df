"""The application of the bank workload, in two versions. Version 2 adds a field to the model, to a nested model and to the rows.

Each method makes all its changes before it raises, so whatever is not undone shows in a journal.
"""

import json
from dataclasses import dataclass
from typing import Any, ClassVar, TypeVar

from pydantic import BaseModel, Field

import quorate
from quorate.jepsen_like.checkers.transfers import Statement

from .context import RunContext
from .wallet_moments import CLEARED, CLOSING, CREDITED, DEBITED

IDLE_S = 0.5
MIDWAY_S = 0.01  # in a message that has made its changes
RECEIPT_S = 0.05  # in a message that has made its last commit
AT_FIRST_S = 0.3  # for which a receiver refuses or fails


class Declined(Exception):
    """A declared error."""


class PlannedFailure(Exception):
    """An error that no method declares."""


@dataclass
class Payment:
    """`fate` is one of `FATES`, and `at_s` the time of the history at which the client has asked."""

    id: int
    to: str
    cents: int
    fate: str
    remind_s: float | None
    at_s: float


class Entry(BaseModel):
    kind: str
    id: int
    cents: int
    version: int
    confirmed: bool = False


class Totals(BaseModel):
    entries: int = 0


class Purse(BaseModel):
    cents: int = 0
    totals: Totals = Field(default_factory=Totals)
    journal: quorate.Table[int, Entry]


class StampedEntry(Entry):
    stamp: int | None = None


class StampedTotals(Totals):
    stamps: int = 0


class StampedPurse(BaseModel):
    cents: int = 0
    stamps: int = 0
    totals: StampedTotals = Field(default_factory=StampedTotals)
    journal: quorate.Table[int, StampedEntry]


Model = TypeVar("Model", bound=Purse | StampedPurse)


@dataclass
class Shelf:
    statements: tuple[str, ...] = ()


class Archive(quorate.Durable[Shelf], name="bank-archive"):
    """Keeps the last statement of a wallet that has closed, as JSON."""

    idle_after_s = IDLE_S

    def keep(self, statement: str) -> None:
        self.state.statements += (statement,)


class Wallet(quorate.Durable[Model]):
    """The methods of both versions. A wallet begins with nothing, and may be overdrawn."""

    version: ClassVar[int]
    idle_after_s = IDLE_S

    def __init__(self, context: RunContext) -> None:
        self._context = context

    @quorate.raises(Declined)
    async def pay(self, payment: Payment, singleton: "quorate.Ref[Any] | None") -> None:
        """Pay to the `singleton`, or else to an entity."""
        place = self._enter("debit", payment.id, -payment.cents)
        receiver = self.node.entity(type(self), payment.to) if singleton is None else singleton
        receiver.after_save(type(self).clear if payment.id % 5 < 2 else type(self).credit, payment)
        if payment.remind_s is not None:
            await self.set_reminder(
                self.confirm, payment.id, place, after_s=payment.remind_s, name=str(payment.id)
            )
        if payment.fate.startswith("sender"):
            for name in await self.list_reminders():
                if name != str(payment.id):
                    await self.cancel_reminder(name)
        if payment.id % 2:
            await self._context.sleep(MIDWAY_S)
        self._meet(payment.fate, "sender")
        quorate.reachable(DEBITED)

    @quorate.raises(Declined)
    def credit(self, payment: Payment) -> None:
        self._enter("credit", payment.id, payment.cents)
        if not payment.fate.endswith("at first") or self._context.now < payment.at_s + AT_FIRST_S:
            self._meet(payment.fate, "receiver")
        quorate.reachable(CREDITED)

    @quorate.reentrant
    @quorate.raises(Declined)
    async def clear(self, payment: Payment) -> None:
        """Like `credit`, but it waits for a provider before and after its commit. The provider may be busy at first."""
        await self._context.sleep(MIDWAY_S)
        async with quorate.transaction(last=True):
            self.credit(payment)
            if payment.id % 5 == 0 and quorate.delivery_attempt() == 1:
                raise quorate.Retry("the provider is busy")
        quorate.reachable(CLEARED)
        await self._context.sleep(RECEIPT_S)

    @quorate.on_refused
    async def refund(self, refused: quorate.Refused) -> None:
        (payment,) = refused.args
        self._enter("refund", payment.id, payment.cents)
        await self.cancel_reminder(str(payment.id))

    def confirm(self, id_: int, place: int) -> None:
        """Changes a row in place, which the other version may have written."""
        if place in self.state.journal:
            self.state.journal[place].confirmed = True
        self._enter("reminder", id_, 0)

    @quorate.raises(Declined)
    async def close(self, id_: int, fate: str) -> None:
        """Send all that this life has to an archive, and retire."""
        self._enter("close", id_, 0)
        statement = json.dumps(self.read() | {"closed_s": self._context.now})
        self.node.entity(Archive, id_).after_save(Archive.keep, statement)
        await self.retire()
        self._meet(fate, "sender")
        quorate.reachable(CLOSING)

    def read(self) -> dict[str, Any]:
        """Return the `Statement` of this life."""
        return {
            **dict(self.state),
            "wallet": self.name,
            "closed_s": None,
            "version": self.version,
            "totals": self.state.totals.model_dump(),
            "journal": [entry.model_dump() for entry in self.state.journal.values()],
        }

    def _enter(self, kind: str, id_: int, cents: int) -> int:
        place = len(self.state.journal)
        self.state.journal[place] = self._entry(kind=kind, id=id_, cents=cents, version=self.version)
        self.state.cents += cents
        self.state.totals.entries += 1
        return place

    def _entry(self, **fields: Any) -> Any:
        return Entry(**fields)

    def _meet(self, fate: str, role: str) -> None:
        if fate.startswith(role):
            self._context.note("witness", "raised", str(self.name), fate)
            raise Declined if "refuses" in fate else PlannedFailure


class PlainWallet(Wallet[Purse], name="bank-wallet"):
    version = 1


class StampedWallet(Wallet[StampedPurse], name="bank-wallet"):
    version = 2

    def _entry(self, **fields: Any) -> Any:
        self.state.stamps += 1
        self.state.totals.stamps += 1
        return StampedEntry(**fields, stamp=fields["id"])


def statements_in(info: quorate.EntityInfo) -> list[Statement]:
    """Return the statements in the stored state of a wallet or an archive. The store has the fields of both versions."""
    state = info.state or {}
    if "statements" in state:
        return [json.loads(text) for text in state["statements"]]
    if not state:
        return []
    rows = state.get("journal", {})
    empty = {"wallet": info.key, "closed_s": None, "version": 2, "cents": 0, "totals": {"entries": 0}}
    return [{**empty, **state, "journal": [rows[place] for place in sorted(rows)]}]
