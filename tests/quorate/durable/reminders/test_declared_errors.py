"""A reminder has no caller, so operators are told of its declared error."""

from quorate import raises
from quorate.jepsen_like import Simulation, simulate
from quorate.monitoring.troubles import list_troubles
from tests.quorate.durable.stores.support import find

from .support import Bell, seen


class RefusingBell(Bell, name="refusing bell"):
    @raises(LookupError)
    def refuse(self):
        self.ring("refused")
        raise LookupError("no such order")


def test_a_declared_error_is_listed_although_its_reminder_has_ended():
    async def main():
        async with Simulation(seed=1, nodes=1, exports=[RefusingBell]) as sim:
            ref = await find(sim, RefusingBell, entity=True)
            await ref.call(Bell.set, "refuse", after_s=0)
            await sim.run_for(15)
            assert seen.rang == ["refused"]
            assert await ref.call(Bell.look) == ([], [])
            node = sim.node("n1")
            [trouble] = list_troubles(node.store, node.singletons.lowlevel.survey.directory, None)
            assert (trouble["kind"], trouble["method"], trouble["names"]) == ("reminder", "refuse", ["x"])
            assert (trouble["brief"], trouble["failures"]) == ("declared LookupError", 1)

    simulate(main)
