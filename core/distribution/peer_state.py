"""The state that belongs to the link to one peer: links, monitors and calls between processes."""

from quorate.core.errors import TooLarge
from quorate.core.lanes.signal_lane import SignalLane
from quorate.core.links.link import Peer
from quorate.core.processes.calls import DownCallback, PendingCall
from quorate.core.processes.cell import Cell
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.values.frames import WhenFull
from quorate.core.values.packing import pack
from quorate.core.values.pid import MonitorRef, Pid

log = SafeLogger("quorate.process")


class PeerState:
    """All links, monitors and pending calls that use one link to a peer. They end with it.

    While the link is being made, `link_number` is 0, and `creation` is the newest to which something was sent (0: none).
    """

    __slots__ = (
        "calls",
        "creation",
        "lane",
        "link_number",
        "links",
        "monitored_by",
        "monitors",
        "name",
        "over",
        "unlinking",
    )

    def __init__(self, name: str, lane: SignalLane) -> None:
        self.name = name
        self.creation = 0
        self.link_number = 0
        self.lane = lane
        self.over = False
        self.links: dict[tuple[int, int], None] = {}  # (serial here, serial there)
        self.unlinking: dict[tuple[int, int], int] = {}  # not acknowledged yet
        self.monitors: dict[
            int, tuple[MonitorRef, Pid, DownCallback, int]
        ] = {}  # of this node, each with its sender
        self.monitored_by: dict[int, Cell] = {}  # processes of this node that the peer monitors
        self.calls: dict[int, PendingCall] = {}  # calls of this node that wait for the peer

    def linked(self, peer: Peer, lane: SignalLane) -> None:
        self.creation = peer.creation
        self.link_number = peer.link_number
        self.lane = lane

    def in_use(self) -> bool:
        """Whether something would be lost with the link."""
        return bool(self.links or self.monitors or self.monitored_by or self.calls or self.unlinking)

    def post(self, sender: int, receiver: int | None, fields: list[object]) -> None:
        """Send a signal without values of users, even if the send queue is full."""
        try:
            self.lane.send_signal(pack(fields), sender, receiver, (), WhenFull.OWED)
        except TooLarge as error:
            log.error("a signal to %s was not sent: %s", self.name, error)

    def monitor_ref(self, number: int) -> MonitorRef:
        """A monitor that the peer has set."""
        return MonitorRef(self.name, self.creation, number)

    def pid(self, serial: int) -> Pid:
        return Pid(self.name, self.creation, serial)


def suspend(kernel: Kernel, lane: SignalLane, sender: Pid | None, receiver: int | None) -> None:
    """Have a process wait for room in a send queue, from its next `await` or message on. Plain tasks cannot be made to."""
    cell = None if sender is None else kernel.find(sender)
    if cell is not None and (end := cell.wait_for_room()) is not None:
        lane.when_room(cell.pid.serial, receiver, end)
