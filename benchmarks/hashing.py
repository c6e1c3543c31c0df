"""The placements of `quorate.hashing`: how evenly they spread keys, how many move when a node joins, and what they cost.

python -m benchmarks.hashing [--plot FILE]
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Annotated

import typer

from quorate.hashing import BoundedLoad, Jump, Maglev, Placement, Rendezvous, Ring

NODES = 100
KEYS = [f"session/{number}" for number in range(100 * NODES)]
ROUNDS = 5
WIDTH, HEIGHT = 320, 200  # of a panel of the plot

KINDS: dict[str, Callable[[list[str]], Placement]] = {
    "Ring": Ring,
    "Rendezvous": Rendezvous,
    "Jump": Jump,
    "Maglev": Maglev,
    "BoundedLoad": lambda nodes: BoundedLoad(Ring(nodes), KEYS),
}


@dataclass(frozen=True, slots=True)
class Quality:
    """`peak`: the keys of the busiest node, by the mean. `moved`: the keys that move when a node joins, by its share."""

    peak: float
    moved: float


def quality(make: Callable[[list[str]], Placement]) -> Quality:
    nodes = [f"node-{number}@10.0.0.{number}:9100" for number in range(NODES + 1)]
    before, after = make(nodes[:-1]), make(nodes)
    busiest = max(Counter(before.owner(key) for key in KEYS).values())
    return Quality(busiest * NODES / len(KEYS), len(before.moves(after, KEYS)) * (NODES + 1) / len(KEYS))


def look_ups(make: Callable[[list[str]], Placement]) -> list[float]:
    """Look-ups per second, in several rounds."""
    owner = make([f"node-{number}@10.0.0.{number}:9100" for number in range(NODES)]).owner
    found: list[float] = []
    for _ in range(ROUNDS):
        began = perf_counter()
        for key in KEYS:
            owner(key)
        found.append(len(KEYS) / (perf_counter() - began))
    return found


def draw(panels: Sequence[tuple[str, Sequence[tuple[str, float]]]]) -> str:
    """Return one bar chart for each panel, beside each other."""
    box = f"0 0 {WIDTH * len(panels)} {HEIGHT}"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="{box}" font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for number, (title, values) in enumerate(panels):
        left, top = number * WIDTH + 10, max(value for _, value in values)
        step = (WIDTH - 20) / len(values)
        bar = 0.6 * step
        parts.append(f'<text x="{left}" y="16" font-weight="bold">{title}</text>')
        for place, (label, value) in enumerate(values):
            x, tall = left + place * step, 110 * value / top
            middle = x + bar / 2
            parts += [
                f'<rect x="{x:.0f}" y="{160 - tall:.0f}" width="{bar:.0f}" height="{tall:.0f}" fill="#4477aa"/>',
                f'<text x="{middle:.0f}" y="{154 - tall:.0f}" text-anchor="middle">{value:,.3g}</text>',
                f'<text x="{middle:.0f}" y="178" text-anchor="middle">{label}</text>',
            ]
    return "\n".join((*parts, "</svg>\n"))


def main(plot: Annotated[Path | None, typer.Option(help="write a plot as SVG")] = None) -> None:
    """Measure, print, and draw."""
    print(
        f"{NODES} nodes, {len(KEYS):,} keys: {'look-ups/s':>21} {'busiest node':>13} {'moves on a join':>16}"
    )
    found: dict[str, Quality] = {}
    for name, make in KINDS.items():
        found[name] = quality(make)
        speed = median(look_ups(make))
        print(f"{name:<32} {speed:>15,.0f} {found[name].peak:>13.2f} {found[name].moved:>16.2f}", flush=True)
    if plot is not None:
        peaks = [(name, one.peak) for name, one in found.items()]
        moves = [(name, one.moved) for name, one in found.items()]
        plot.write_text(draw([("busiest node, x the mean", peaks), ("moves on a join, x its share", moves)]))


if __name__ == "__main__":
    typer.run(main)
