"""An object whose process ends between its creation and the first line of `take_over`."""

import asyncio
import gc
import warnings

import pytest

from quorate import Name, Singleton
from quorate.jepsen_like import Simulation, simulate


@pytest.mark.parametrize("version", [0, 1], ids=["plain", "versioned"])
def test_it_starts_again_and_leaves_no_coroutine_unawaited(version: int) -> None:
    steps: list[str] = []

    class Doomed(Singleton[None]):
        state_version = version

        def __init__(self) -> None:
            if not steps:
                asyncio.get_running_loop().call_soon(lambda: self.node.exit(self.pid, "kill"))
            steps.append("created")

        async def take_over(self, state: None) -> None:
            steps.append("taken over")

        def ping(self) -> None:
            steps.append("called")

    async def main() -> None:
        async with Simulation(nodes=1, exports=[Doomed]) as sim:
            await (await sim.node("n1").singleton(Name(Doomed, "doomed"))).call(Doomed.ping)

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        simulate(main)
        gc.collect()
    assert steps == ["created", "created", "taken over", "called"]
    assert [str(one.message) for one in caught] == []
