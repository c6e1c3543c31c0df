"""A minute of the fuzzer. It begins with the same seed each time; `make fuzz` tries others."""

import pytest

from .rounds import campaign


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.timeout(400)
def test_no_bytes_crash_block_or_bloat_a_node() -> None:
    campaign(seed=1, seconds=60)
