"""The errors of runs on real processes."""

from quorate.core import QuorateError


class HarnessError(QuorateError):
    """The harness of a real run could not do its own work on this machine, so there is no verdict.

    This says nothing about the system under test. See `docs/harness.md#real-runs`.
    """


class CallFailed(QuorateError):
    """An operation of the workload has raised an exception on a real node, and no fault explains it.

    The report and the node's log have the traceback.
    """
