"""The processes of a node, for the operator's page: which are busiest, and what one of them is doing. Read only."""

import asyncio
import heapq
import re
from collections.abc import Callable
from itertools import islice
from typing import Any

from quorate.core import SLICE_S, ConfigError, GenServer, Pid, ProcessNode, Supervisor, Timer
from quorate.core.processes.cell import Cell
from quorate.core.processes.proxy import Proxy
from quorate.core.servers.server_cell import ServerCell
from quorate.registry import Singleton

SHOWN = 25
RELATIVES_LIMIT = 50  # links, and children, that are listed
WINDOW_S = 5.0  # the time on the loop is that of the last one or two windows
_AT_ONCE = 50  # processes between two looks at the clock


class Processes:
    """Measures the time on the loop from the first `top` on, until `WINDOW_S` after the last one."""

    def __init__(self, node: ProcessNode) -> None:
        self._node = node
        self._clock = node.lowlevel.runtime.clock
        self._earlier: dict[Pid | None, float] = {}  # the seconds of the window before this one
        self._began = self._window_began = 0.0
        self._timer: Timer | None = None

    async def rank(self, order: str) -> list[int]:
        """Return the serials of the processes with the most "mailbox", "time" or "memory"."""
        seconds_of, _ = self._seconds()
        measures: dict[str, Callable[[Cell], float]] = {
            "mailbox": lambda cell: cell.waiting(),
            "time": lambda cell: seconds_of(cell.pid),
            "memory": _memory_bytes,
        }
        if order not in measures:
            raise ConfigError(f"processes cannot be ordered by {order!r:.100}; use {', '.join(measures)}")
        measure, cells = measures[order], list(self._node.lowlevel.kernel.cells.values())
        top: list[tuple[float, int]] = []
        pause_at = self._clock.monotonic() + SLICE_S
        for start in range(0, len(cells), _AT_ONCE):
            least = top[-1][0] if len(top) == SHOWN else -1.0
            some = cells[start : start + _AT_ONCE]
            some = [
                cell for cell in some if type(cell) is not Proxy or cell.waiting()
            ]  # one for each reference
            if more := [(value, -cell.pid.serial) for cell in some if (value := measure(cell)) > least]:
                top = heapq.nlargest(SHOWN, top + more)
            if self._clock.monotonic() > pause_at:
                await asyncio.sleep(0)
                pause_at = self._clock.monotonic() + SLICE_S
        return [-serial for _, serial in top]

    def top(self, serials: list[int]) -> dict[str, Any]:
        """Describe these processes, as far as they still exist."""
        cells, (seconds_of, elapsed_s) = self._node.lowlevel.kernel.cells, self._seconds()
        rows = [
            _summary(cell)
            | {
                "status": cell.status(),
                "mailbox": cell.waiting(),
                "loop_share": round(seconds_of(cell.pid) / elapsed_s, 3) if elapsed_s else None,
                "memory_bytes": _memory_bytes(cell),
            }
            for serial in serials[:SHOWN]
            if (cell := cells.get(serial)) is not None
        ]
        return {"total": len(cells), "rows": rows}

    def one(self, serial: int) -> dict[str, Any] | None:
        """Describe one process, or return None if it has exited.

        Its state and its current message are included only if its class defines `format_status`, because they may be secret.
        """
        kernel = self._node.lowlevel.kernel
        cell = kernel.cells.get(serial)
        if cell is None:
            return None
        server = _server(cell)
        handling = state = None
        if isinstance(server, GenServer) and type(server).format_status is not GenServer.format_status:
            handling, state = self._node.describe_process(cell.pid)
        supervisors: list[Pid] = []
        while (
            info := kernel.parents.get((supervisors or [cell.pid])[-1].serial)
        ) and info.parent != kernel.pid:
            supervisors.append(info.parent)
        children, child_count = (
            server._quorate_children(RELATIVES_LIMIT) if isinstance(server, Supervisor) else ([], 0)
        )
        return _summary(cell) | {
            "status": cell.status(),
            "mailbox": cell.waiting(),
            "stack": re.findall(r"(.+?:\d+ in [^,]+)(?:, |$)", cell.where()),
            "links": [self._relative(pid) for pid in islice(cell.links or (), RELATIVES_LIMIT)],
            "link_count": len(cell.links or ()),
            "supervisors": [self._relative(pid) for pid in reversed(supervisors)],
            "children": [self._relative(pid) for pid in children],
            "child_count": child_count,
            "handling": handling,
            "state": state,
        }

    def close(self) -> None:
        """Stop measuring."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._earlier = {}
            self._node.lowlevel.kernel.scheduler.stop_profile()

    def _seconds(self) -> tuple[Callable[[Pid], float], float]:
        """Return a function for the time of a process on the loop, and for how long that was measured."""
        now, profile = self._clock.monotonic(), self._node.lowlevel.kernel.scheduler.start_profile()
        if self._timer is None:
            self._began = self._window_began = now
        else:
            self._timer.cancel()
        self._timer = self._clock.call_later(WINDOW_S, self.close)
        if now - self._window_began >= WINDOW_S:
            self._earlier, profile.seconds = profile.seconds, {}
            self._began, self._window_began = self._window_began, now
        earlier, current = self._earlier, profile.seconds
        return lambda pid: earlier.get(pid, 0) + current.get(pid, 0), now - self._began

    def _relative(self, pid: Pid) -> dict[str, Any]:
        cell = self._node.lowlevel.kernel.find(pid)
        return (
            _summary(cell) if cell is not None else {"id": None, "pid": str(pid), "name": None, "class": None}
        )


def _server(cell: Cell) -> object:
    return cell.server if isinstance(cell, ServerCell) else None


def _summary(cell: Cell) -> dict[str, Any]:
    server = _server(cell)
    name = getattr(server, "name", None) if isinstance(server, Singleton) else cell.name
    name, kind = (cell.label, "proxy") if isinstance(cell, Proxy) else (name, cell.label)
    return {
        "id": cell.pid.serial,
        "pid": str(cell.pid),
        "name": name if isinstance(name, str | None) else repr(name),
        "class": kind,
    }


def _memory_bytes(cell: Cell) -> int:
    """The attributes of a server, the variables of the code that is suspended, and the mailbox."""
    from .footprint import footprint

    attributes = getattr(_server(cell), "__dict__", {})
    frame = cell.driver.cr_frame if cell.driver is not None else None
    return footprint(attributes, dict(frame.f_locals) if frame is not None else None, cell.mailbox)
