"""One seed finds each mistake in a deploy, and passes its mended variant. `make planted` measures 20."""

import pytest

from .deploys import NAMES, is_found, try_deploy


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("name", NAMES)
def test_a_rehearsal_tells_the_mistake_from_its_mend(name: str) -> None:
    assert is_found(name, try_deploy(name, 1))
    assert try_deploy(name, 1, mended=True).record.outcome == "valid"
