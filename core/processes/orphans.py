"""Stops a process that another node has started for a caller that is cancelled, and so never learns its pid."""

from contextlib import suppress
from functools import partial

from quorate.core.errors import QuorateError
from quorate.core.values.pid import SHUTDOWN, Pid

from .calls import PendingCall, Request
from .kernel import Kernel
from .local_names import node_itself

_STOP = "quorate.process.stop"  # a service of a node


def stop_orphan(kernel: Kernel, start: PendingCall, pid: object) -> None:
    """The `undo` of a call whose result is the pid of a new process."""
    if isinstance(pid, Pid):
        with suppress(QuorateError):
            kernel.request(node_itself(pid.node), Request(_STOP, (pid,), {}, None))
        kernel.exit(kernel.pid, pid, SHUTDOWN)  # for nodes of 0.4.0, which lack the service


def serve_orphans(kernel: Kernel) -> None:
    """Let other nodes stop such a process, even if it traps exits."""
    kernel.services[_STOP] = partial(_on_stop, kernel)


def _on_stop(kernel: Kernel, request: Request) -> None:
    if request.args and isinstance(pid := request.args[0], Pid):
        kernel.stop_process(pid, SHUTDOWN)
