"""Uneven latencies: some nodes of a simulated cluster are farther away than others, for a whole run.

With equal latencies, all nodes learn of a write at nearly the same time. Then a client hardly ever overtakes the owner of an object.
"""

from quorate.jepsen_like.simulation import Simulation, Stream

DISTANCES_S = (0.0, 0.0, 0.003, 0.01)  # far below an election timeout
DATABASE_FACTOR = 3.0


def make_uneven(sim: Simulation, stream: Stream) -> None:
    """Draw a distance for each node. What it sends or receives takes up to that much longer, and a statement several times as much."""
    for name in sim.names:
        distance_s = stream.choice(DISTANCES_S)
        for other in sim.names:
            if other != name:
                sim.link(name, other).jitter_s += distance_s
                sim.link(other, name).jitter_s += distance_s
        if sim.has_database:
            sim.database.jitters_s[name] = DATABASE_FACTOR * distance_s
