"""Checks the operations of a saved run, which a user may have edited.

A workload crashes on an operation that it does not have, or takes it for another one. The verdict would then blame the system under test.
"""

from quorate.core import ConfigError
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.workloads import WORKLOADS, find_workload

from .spec import RATE, RunSpec

SAMPLE_S = 600.0  # a plan of this length has each operation of a built-in workload


def check_operations(spec: RunSpec) -> None:
    """Raises `ConfigError`. A user's subclass of `Workload` may carry out more than it plans, so it is not checked."""
    from quorate.jepsen_like.testing.workload import SimpleWorkload

    if not spec.operations:
        return
    workload, given = find_workload(spec.workload)(), dict.fromkeys(op.f for op in spec.operations)
    if isinstance(workload, SimpleWorkload):
        unknown = [f for f in given if not callable(getattr(workload, f, None))]
        cure = f"Use the name of a method of {type(workload).__name__}"
    elif spec.workload in WORKLOADS:
        known = {op.f for op in workload.plan(Stream(0, "operations"), spec.names, SAMPLE_S, RATE)}
        unknown = [f for f in given if f not in known]
        cure = f"Use {', '.join(sorted(known))}"
    else:
        return
    if unknown:
        raise ConfigError(
            f"the workload {spec.workload} has no operation {unknown[0]!r:.80}, so nothing was run. {cure}"
        )
