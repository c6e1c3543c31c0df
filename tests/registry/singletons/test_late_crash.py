"""A `run` that raises long after its start has crashed. That is no failed start."""

import asyncio

import pytest

import quorate


class Poller(quorate.Singleton[None]):
    async def run(self):
        await asyncio.sleep(20)
        raise ValueError("late")

    def own_fence(self):
        return self.fence


class Partitioned(Poller):
    partitioned = True


@pytest.mark.parametrize("kind", [Poller, Partitioned])
def test_a_late_crash_is_reported_once_and_the_singleton_starts_again(kind):
    with quorate.Sandbox(kind) as box:
        ref = box.singleton(quorate.Name(kind, "poller"))
        before = ref.call(kind.own_fence)
        box.advance(30)
        assert ref.call(kind.own_fence) > before
        (problem,) = box.problems()
        assert "crashed" in problem and "ValueError: late" in problem
