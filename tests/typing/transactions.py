"""What type checkers make of `self.state`. Never run: see `api.py`."""

# pyright: strict

from dataclasses import dataclass
from typing import TypeVar, assert_type

import quorate

M = TypeVar("M")


@dataclass
class Purse:
    cents: int = 0


class Base(quorate.Durable[M]):
    def show(self) -> M:
        return self.state


class Wallet(Base[Purse]):
    async def run(self) -> None:
        async with quorate.transaction():
            assert_type(self.state.cents, int)
            self.state = Purse()
            await quorate.commit()

    def close(self) -> None:
        self.retire()

    def owner(self) -> str:
        owner: str = self.name
        return owner


class Numbered(quorate.Durable[Purse]):
    name: int

    def check(self) -> None:
        assert_type(self.name, int)
