"""A class without `name=` is renamed, so its entities would start empty. The mend exports it with `formerly`."""

from dataclasses import dataclass

import quorate
from quorate.jepsen_like.testing.rehearsal import Upgrade


@dataclass
class Lines:
    count: int = 0


class Ledger(quorate.Durable[Lines]):
    def post(self) -> None:
        self.state.count += 1


class Journal(quorate.Durable[Lines]):
    def post(self) -> None:
        self.state.count += 1


RENAMED = quorate.Exports()
RENAMED.export(Journal, formerly=[f"{__name__}.Ledger"])

OLD = [Ledger]
WRONG, MENDED = Upgrade([Journal]), Upgrade([RENAMED])
FOUND = "Ledger has objects on version 1, but version 2 exports no class of that name"


async def operation(node: quorate.Node, number: int) -> None:
    if node.version == "1":
        await node.entity(Ledger, f"book {number % 3}").call(Ledger.post)
    else:
        await node.entity(Journal, f"book {number % 3}").call(Journal.post)
