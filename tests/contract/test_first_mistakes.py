"""A first mistake in the way that a class keeps its state is not silent, and loses nothing."""

import pytest

import quorate
from quorate.jepsen_like import simulate
from tests.models import Nothing

from .stage import FIRST, KINDS, SECOND, staged, subject_of


class Count(quorate.Singleton):
    n = 0

    def __init__(self, world):
        pass

    async def add(self):
        self.n += 1
        await self.checkpoint(self.n)

    def read(self):
        return self.n


class ForgetsTakeOver(Count):
    pass


class TakesOver(Count):
    def take_over(self, state):
        self.n = state or 0

    def hand_over(self):
        return self.n


class BecomesDurable(Count, quorate.Durable[Nothing]):
    pass


async def deploy(stage, style):
    for one in stage.subjects:
        one.cls = subject_of(one.kind, style).cls
        one.cls.__qualname__ = one.key
    stage.export()
    for worker in (FIRST, SECOND):
        await stage.sim.stop(worker)
    await stage.start(FIRST, SECOND)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("mistake", [ForgetsTakeOver, BecomesDurable])
def test_a_class_that_does_not_take_its_checkpoint_over_does_not_start_and_keeps_it(mistake, caplog):
    async def main():
        async with staged([subject_of(kind, TakesOver) for kind in KINDS]) as stage:
            await stage.each(lambda one: stage.call(one, "add"))
            await deploy(stage, mistake)
            assert await stage.ask("read") == stage.all_are(quorate.DoesNotStart)
            await deploy(stage, TakesOver)
            assert await stage.each(lambda one: stage.call(one, "read")) == [1, 1, 1]

    simulate(main)
    assert "TakesOver would start without it. Define take_over" in caplog.text
