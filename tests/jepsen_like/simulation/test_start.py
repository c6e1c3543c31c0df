"""The start of a simulation."""

import pytest

from quorate import only_one
from quorate.core import ConfigError
from quorate.jepsen_like.simulation import Simulation, simulate


@only_one("poll")
def poll(own):
    """Needs a child process, which a simulation does not have."""


def test_a_node_that_refuses_its_settings_ends_the_start_with_its_error() -> None:
    async def main() -> None:
        async with Simulation(exports=[poll]):
            pass

    with pytest.raises(ConfigError, match="poll"):
        simulate(main)
