"""The user's instance and class, apart from what runs them."""

import asyncio
import gc
import weakref
from dataclasses import dataclass
from typing import get_type_hints
from unittest.mock import create_autospec

import pytest

import quorate
from tests.models import Nothing
from tests.quorate.durable.transactions.support import on_bench

INSTANCES = []


@dataclass
class Count:
    value: int = 0


class Busy:
    """A mixin that uses each part of the runtime."""

    idle_after_s = 1.0

    async def work(self):
        INSTANCES.append(self)
        await self.checkpoint(1)
        await self.set_reminder(self.count, after_s=86_400)
        if isinstance(self, quorate.Durable):
            quorate.Ref.of(self).after_save(type(self).count)

    def take_over(self, state): ...

    def count(self): ...

    def read(self): ...


class Alone(Busy, quorate.Singleton): ...


class Plain(Busy, quorate.Durable[Nothing]): ...


class Modelled(Alone, quorate.Durable[Count]):
    def count(self):
        self.state.value += 1


async def stopped(bench):
    """An instance that has worked, and was then stopped for being idle."""
    await (bench.ref if bench.kind is Alone else bench.ref.once("key")).call(bench.kind.work)
    await asyncio.sleep(10)
    return INSTANCES.pop()


@pytest.mark.parametrize("kind", [Alone, Plain, Modelled])
@on_bench()
async def test_a_stopped_entity_is_freed_without_the_garbage_collector(bench, kind):
    gc.disable()
    try:
        instance = await stopped(bench)
        left = list(
            map(weakref.ref, filter(None, (instance, getattr(instance._quorate_runtime, "journal", None))))
        )
        del instance
        assert [one() for one in left if one()] == []
    finally:
        gc.enable()


@on_bench(Modelled)
async def test_a_stopped_instance_shows_its_state_and_saves_nothing(bench):
    instance = await stopped(bench)
    assert instance.state == Count(1)
    with pytest.raises(quorate.ClaimLost):
        await instance.checkpoint(2)
    with pytest.raises(quorate.ClaimLost):
        instance.set_reminder(instance.count, after_s=1)


@pytest.mark.parametrize("kind", [Alone, Plain, Modelled])
def test_a_class_serves_a_unit_test_without_a_node(kind):
    assert vars(kind()) == {} and "fence" in get_type_hints(kind)
    asyncio.run(create_autospec(kind, instance=True).work())
    with pytest.raises(RuntimeError, match=f"{kind.__name__} does not run as a singleton"):
        asyncio.run(kind().checkpoint(1))
