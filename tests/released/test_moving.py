"""The directories of 9c7a5bea start at new addresses."""

import pytest

from quorate.jepsen_like import simulate

from .support import directories, facts, start, stopped_cluster
from .test_second_release import check_parked, check_saved


@pytest.mark.long
def test_a_cluster_moves_with_every_kind_of_record(second):
    found, written = directories(second / "cluster"), facts(second)
    moved = {f"sim@{name}:9000": f"sim@new-{name}:9000" for name in found}

    async def main():
        async with stopped_cluster({f"new-{name}": files for name, files in found.items()}) as sim:
            for name in sim.names:
                sim.configure(name, moved=moved)
            node = await start(sim, *sim.names)
            await sim.run_for(20)
            await check_saved(node, written)
            await check_parked(node, written)

    simulate(main)
