"""The check that a process can get a name, or join a group, on this node."""

from typing import Any

from quorate.core import Cell, Kernel, Pid, Ref

from .errors import NotLocal


def local_cell(kernel: Kernel, process: Ref[Any] | Pid) -> Cell:
    """The live process of this node behind a ref or a pid. Raises `NotLocal`, and `TypeError` for anything else."""
    if isinstance(process, Pid):
        pid = process
    elif type(process) is Ref:
        pid = process.pid
    elif isinstance(process, Ref):
        raise TypeError(f"{process!r} follows a name, and is not one process; in a singleton, use `self.pid`")
    else:
        raise TypeError(f"expected a Ref or a Pid, not {process!r:.100}; in a server, use `self.pid`")
    cell = kernel.find(pid)
    if cell is not None:
        return cell
    if (pid.node, pid.creation) == (kernel.name, kernel.creation):
        raise NotLocal(f"{pid} is dead, so nothing was changed", pid)
    raise NotLocal(
        f"{pid} is not a process of {kernel.name}, so nothing was changed; do this on its own node", pid
    )
