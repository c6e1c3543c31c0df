"""The errors of runs on real processes."""

from quorate.core import QuorateError


class HarnessError(QuorateError):
    """The harness could not do its own work on this machine. This says nothing about the system under test."""


class CallFailed(QuorateError):
    """A method of the workload has raised an exception on a real node. Its log has the traceback."""
