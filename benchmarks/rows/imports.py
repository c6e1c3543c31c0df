"""How much of the library a small node loads."""

import sys
from pathlib import Path

from benchmarks.harness import Figure, Round, Row
from benchmarks.site import Site


async def _modules(site: Site) -> Round:
    async def one_round() -> list[float]:
        child = await site.start(sys.executable, "-m", "benchmarks.loop_app", cwd=Path(__file__).parents[2])
        return [len(await child.ask(site.folder() / "quorate.db"))]

    return one_round


def rows() -> list[Row]:
    return [
        Row(
            "modules",
            [Figure("loaded by a node on SQLite with one loop", "modules")],
            "A new process opens a node on SQLite, runs an `async def` with `@only_one` until its first checkpoint, and closes the "
            "node. The figure counts Quorate's modules and packages in `sys.modules`.",
            _modules,
            rounds=1,
        )
    ]
