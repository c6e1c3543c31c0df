"""What an object holds besides its state. `hand_over` would end it, or a second `take_over` would double it."""

from quorate.core import Down, ExitSignal, ProcessControl
from quorate.registry.description import description_of
from quorate.registry.objects.runtime import Runtime


def holds_anything(runtime: Runtime, control: ProcessControl) -> bool:
    """`run` does not count, and neither does a job between its runs: `take_over` is followed by new ones."""
    return has_ties(runtime, control) or has_calls(runtime, control) or _has_tasks(runtime, control)


def has_ties(runtime: Runtime, control: ProcessControl) -> bool:
    """Whether it has `terminate`, timers, monitors or links. Only its exit ends these."""
    cell = control.cell
    if description_of(runtime.server).terminates or cell.kernel.uses_timers(cell.pid):
        return True
    if cell.monitors or len(cell.links or ()) > runtime.own_processes():
        return True
    # Its state still names a process whose end it has not handled.
    return any(type(message) in (Down, ExitSignal) for message in cell.mailbox or ())


def has_calls(runtime: Runtime, control: ProcessControl) -> bool:
    """Whether a job, a reentrant call or a stream is in progress, or a reply is deferred."""
    has_job = runtime.work is not None and bool(runtime.work.running)
    return has_job or bool(control.reentrant_calls or control.cell.owed_answers())


def works_beside_messages(runtime: Runtime, control: ProcessControl) -> bool:
    """Whether other code than the message in progress may change its memory, or other callers may get replies."""
    return runtime.is_in_run or has_calls(runtime, control) or _has_tasks(runtime, control)


def _has_tasks(runtime: Runtime, control: ProcessControl) -> bool:
    """`run` has a task besides its process."""
    assert control.dependents is not None
    return len(control.dependents) > runtime.own_processes() + runtime.is_in_run
