"""A ref as a field of a pydantic model."""

import pytest
from pydantic import BaseModel

import quorate
from tests.models import Nothing
from tests.support import run


class Greeter(quorate.Durable[Nothing]):
    def greet(self):
        return f"hello from {self.name}"


class Contacts(BaseModel):
    friends: quorate.Table[int, quorate.Ref[Greeter]]
    best: quorate.Ref[Greeter] | None = None


class Person(quorate.Durable[Contacts]):
    def meet(self, friend):
        self.state.best = self.state.friends[0] = friend

    async def ask(self):
        return await self.state.friends[0].call(Greeter.greet)


def test_a_pydantic_model_stores_a_ref():
    async def main():
        async with quorate.Node(store="memory", exports=[Person, Greeter], tune_gc=False) as node:
            person = node.entity(Person, 1).within(60)
            await person.call(Person.meet, node.entity(Greeter, "x"))
            with pytest.raises(quorate.RemoteError, match="instance of Ref"):
                await person.call(Person.meet, 5)
            assert await person.call(Person.ask) == "hello from x"

    run(main())
