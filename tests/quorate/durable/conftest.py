"""Applies to every test of this folder."""

from tests.registry.conftest import no_bugs_in_the_log

__all__ = ["no_bugs_in_the_log"]
