"""Bugs in the memberships that are tied to claims. As in `process_plants.py`: a context manager each."""

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from quorate.registry import Claim
from quorate.registry.groups.ties import Tie


def membership_outlives_its_claim() -> AbstractContextManager[Any]:
    """A membership follows a claim that is regained, but misses its end. So it lasts as long as the process."""
    follow = Tie.__call__

    def deaf(self: Tie, claim: Claim) -> None:
        if not claim.ended and not claim.leaving:
            follow(self, claim)

    return patch.object(Tie, "__call__", deaf)
