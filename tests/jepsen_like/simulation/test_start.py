"""The start of a simulation."""

import pytest

from quorate import only_one
from quorate.core import ConfigError
from quorate.jepsen_like.simulation import Simulation, simulate


def test_a_node_that_refuses_its_settings_ends_the_start_with_its_error() -> None:
    @only_one("poll")
    def poll(own):
        """A child process cannot import it."""

    async def main() -> None:
        async with Simulation(exports=[poll]):
            pass

    with pytest.raises(ConfigError, match="poll"):
        simulate(main)
