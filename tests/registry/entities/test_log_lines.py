"""The log says which object and which method a line is about."""

import logging
from contextlib import suppress
from dataclasses import dataclass

import pytest

import quorate


@dataclass
class Bill:
    cents: int = 0


class Methods:
    def charge_plainly(self, card):
        raise ConnectionError

    async def charge_slowly(self, card):
        raise ConnectionError

    @quorate.reentrant
    async def charge_beside(self, card):
        raise ConnectionError

    async def send(self, way, name, key):
        method, ref = getattr(type(self), name), self.node.entity(type(self), key)
        if way == "reminder":
            await self.set_reminder(method, "secret", after_s=0.1)
        elif way == "call":
            with suppress(quorate.CallError):
                await ref.call(type(self).wake)
                await ref.call(method, "secret")
        else:
            getattr(ref, way)(method, "secret")

    def wake(self):
        pass


class Typed(Methods, quorate.Durable[Bill]):
    pass


@pytest.mark.long
@pytest.mark.parametrize("name", ["charge_plainly", "charge_slowly", "charge_beside"])
def test_a_failure_names_the_class_the_key_and_the_method(name, caplog):
    caplog.set_level(logging.DEBUG, "quorate.process")  # similar failures are summarised
    caplog.set_level(logging.DEBUG, "quorate.registry")
    with quorate.Sandbox(Typed) as box:
        for way in ("call", "cast", "after_save", "reminder"):
            key = f"order by {way}"
            box.entity(Typed, key if way == "reminder" else "shop").call(Typed.send, way, name, key)
            box.advance(2)
            lines = [line for line in caplog.messages if key in line and "ConnectionError" in line]
            assert lines and all(Typed.__name__ in line and name in line for line in lines), lines
        box.problems()
    assert not any("secret" in line or "runs the singleton" in line for line in caplog.messages)
