"""What is stored has only types that a node knows from its start, whatever it has called since."""

import asyncio
from dataclasses import dataclass
from enum import Enum
from typing import Any

import pytest

import quorate
from quorate.core import Codec, EncodeError, Exports
from tests.models import Nothing
from tests.quorate.durable.outbox.support import with_pair


@dataclass(frozen=True)
class Quote:
    cents: int = 1


class Grade(Enum):
    GOOD = 1


class Declined(Exception):
    pass


class Expired(Declined):
    pass


class Prices(quorate.Durable[Nothing], name="prices"):
    @quorate.raises(ValueError)
    def grade(self, quote: Quote) -> Grade: ...

    @quorate.raises(Declined)
    def buy(self, quote: Quote) -> None:
        raise Expired(quote.cents)


@dataclass
class Loose:
    anything: Any = None


class Runs:
    def __init__(self, code):
        self.code = code

    @quorate.raises(quorate.QuorateError)
    async def act(self):
        if asyncio.iscoroutine(result := self.code(self)):
            await result

    def take(self, value):
        pass


class Cart(Runs, quorate.Durable[Loose]):
    pass


class Checkpointed(Runs, quorate.Singleton):
    def take_over(self, state):
        """Checkpoints need this hook."""


async def act(kind, code, *exports):
    async with quorate.Node(store="memory", exports=[quorate.factory(kind, code), *exports]) as node:
        node.entity(Prices, 1)
        await node.entity(kind, 1).call(kind.act)


PLACES = {
    "checkpoint": (Checkpointed, lambda self: self.checkpoint(Quote())),
    "reminder": (Cart, lambda self: self.set_reminder(self.take, Quote(), after_s=60)),
    "outbox": (Cart, lambda self: self.node.entity(Cart, 2).after_save(Cart.take, Quote())),
    "name": (Cart, lambda self: self.node.registry.register("cart", self.process.pid, metadata=Quote())),
    "group": (Cart, lambda self: self.node.groups.join("carts", self.process.pid, metadata=Quote())),
}


@pytest.mark.parametrize("place", PLACES)
def test_a_type_is_stored_only_if_exported_code_declares_it(place):
    with pytest.raises(quorate.QuorateError, match=r"Quote is not exported.*starts later.*node\.export"):
        quorate.run(act(*PLACES[place]))
    for cure in Quote, Prices:
        quorate.run(act(*PLACES[place], cure))


def test_an_any_field_refuses_such_a_type():
    with pytest.raises(quorate.QuorateError, match="anything"):
        quorate.run(act(Cart, lambda self: setattr(self.state, "anything", Quote())))


@pytest.mark.parametrize("value", [Quote(), Grade.GOOD, Quote, {Quote()}])
def test_sending_a_value_does_not_make_it_storable(value):
    codec = Codec(exports := Exports())
    exports.infer(Prices)
    sent = codec.encode([value])
    with pytest.raises(EncodeError, match=r"state\[0\].*not exported"):
        codec.encode([value], "state", stored=True)
    assert codec.encode_attached([value], []) == sent


def test_a_late_subclass_is_storable_if_a_call_has_found_it_first():
    codec = Codec(exports := Exports())
    exports.export(Prices)

    class Late(Quote):
        pass

    exports.infer(Prices.buy)
    assert codec.decode(codec.encode(Late(), stored=True)) == Late()


async def send(pair, method, *exports):
    def code(self):
        for one in exports:
            self.node.export(one)
        self.node.entity(Prices, 1).after_save(method, Quote())

    pair.seen.code = code
    return await pair.call(pair.a, "attempt")


@with_pair(ignore=quorate.on_refused(lambda self, refused: None))
async def test_a_sender_with_a_hook_must_know_the_arguments_and_errors(pair):
    assert "Quote is not exported" in await send(pair, Prices.grade)
    assert await send(pair, Prices.grade, Quote) is None
    assert "Add Declined, Expired to the exports" in await send(pair, Prices.buy)
    assert await send(pair, Prices.buy, Declined, Expired) is None


@with_pair()
async def test_a_sender_without_a_hook_needs_no_export(pair):
    assert await send(pair, Prices.buy) is None
