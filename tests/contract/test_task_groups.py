"""An error for the caller is one inside a `TaskGroup` too. With a model, each error undoes the message, and none restarts the object."""

import asyncio
from dataclasses import dataclass

import pytest

import quorate

from .stage import on_stage


async def fail(error):
    await asyncio.sleep(0)  # on Python 3.13.0, a group takes no more tasks once an eager one has failed
    raise error


@dataclass
class CartState:
    orders: int | None = None


class Cart(quorate.Durable[CartState]):
    def __init__(self, world):
        self.calls = 0

    @quorate.raises(KeyError)
    async def order(self, how):
        self.calls += 1
        self.state.orders = self.calls
        errors = {
            "declared": [KeyError("first"), KeyError("second")],
            "wrapped": [quorate.CallerError(KeyError("first"))],
            "mixed": [KeyError("first"), ValueError("a bug")],
        }
        async with asyncio.TaskGroup(), asyncio.TaskGroup() as inner:
            for error in errors[how]:
                inner.create_task(fail(error))

    async def order_later(self):
        await self.set_reminder(self.order, "declared", after_s=1)

    def read(self):
        return self.calls, self.state.orders


@pytest.mark.parametrize("how", ["declared", "wrapped"])
@on_stage(Cart)
async def test_the_caller_gets_the_first_expected_error_and_the_changes_are_saved(stage, how):
    for one in stage.subjects:
        with pytest.raises(KeyError, match="first"):
            await stage.call(one, "order", how)
    assert await stage.ask("read") == stage.all_are((1, None))


@on_stage(Cart)
async def test_one_unexpected_error_in_the_group_is_a_crash(stage):
    assert await stage.ask("order", "mixed") == stage.all_are(quorate.RemoteError)
    assert await stage.ask("read") == stage.all_are((1, None))


@on_stage(Cart)
async def test_a_reminder_that_ends_with_expected_errors_is_done(stage):
    await stage.tell("order_later")
    await stage.sim.run_for(20)
    assert await stage.ask("read") == stage.all_are((1, None))
