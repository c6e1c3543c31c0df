"""How many nodes one singleton kills, in the simulation, if each of its starts ends the process."""

import quorate
from quorate.jepsen_like import Simulation, simulate

AWAY_S = 5.0  # until a dead node is restarted
STEP_S = 0.5


class Bystander(quorate.Singleton[None], name="bystander"):
    pass


def count_kills(seed: int = 1, seconds: float = 90.0) -> int:
    """The deaths among four nodes, which also run 20 other singletons."""
    doomed: list[str] = []

    class Killer(quorate.Singleton[None], name="killer"):
        def take_over(self, state: None) -> None:
            doomed.append(self.pid.node)

    async def main() -> int:
        async with Simulation(seed=seed, nodes=4, store="sql", exports=[Killer, Bystander]) as sim:
            for name in sim.names:
                await sim.node(name).ready()
            for number in range(20):
                await sim.node("n1").singleton(quorate.Name(Bystander, number))
            await sim.node("n1").singletons.create(quorate.Name(Killer, "killer"))
            end, kills, died_at = sim.now + seconds, 0, dict[str, float]()
            while sim.now < end:
                await sim.run_for(STEP_S)
                while doomed:
                    if sim.running(name := sim.short(doomed.pop())):
                        sim.kill(name)
                        died_at[name] = sim.now
                        kills += 1
                for name in [name for name, at in died_at.items() if sim.now > at + AWAY_S]:
                    sim.restart(name)
                    del died_at[name]
            return kills

    return simulate(main)
