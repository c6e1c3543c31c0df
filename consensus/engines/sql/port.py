"""The port of a database that keeps the log. It stores bytes in order, and decides nothing.

    head       one row: the format, the cluster's id and cookie, the era and its server, the last row, the snapshot
    log        rows that are numbered from 1, without gaps, and become visible in that order
    signs      the highest beat of each session
    snapshots  their parts

An *era* is the time in which one server keeps the log. It is *current* while the head has its number, and the server is the
one that began it. A restart, a promotion and a restore each make another server. See `eras.py`.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

from quorate.consensus.errors import StoreError
from quorate.consensus.lock_files import LockFiles
from quorate.consensus.store import SessionInfo
from quorate.core import Entropy

FORMAT = 1
COPY_MARK = b"copy\0\0"  # begins the id of a cluster that is a copy. It is complete once it has a snapshot
READ_ROWS = 500  # of one read, at most
READ_BYTES = 1 << 20  # a read ends with the row that reaches this size
TRIM_ROWS = 1000  # of the log, that one call deletes
REFUSED_S = 30.0  # for which a fixed password is refused, before the node needs a restart

Password = Callable[[], str | Awaitable[str]]
"""Returns the password for one login."""


class DatabaseProblem(StoreError, OSError):
    """A statement failed. The text names the cause, and the cure if there is one, but never a password.

    `in_doubt`: it may have had its effect, or may still have it. `lasting`: waiting does not help, as with a wrong password,
    a missing permission or a newer format. `needs_restart`: this process cannot recover, but a new one may, so the node is not
    live while it has the problem. `crowded`: the server has no connection to spare, so callers should wait.
    """

    def __init__(
        self,
        text: str,
        *,
        in_doubt: bool = False,
        lasting: bool = False,
        needs_restart: bool = False,
        crowded: bool = False,
    ) -> None:
        super().__init__(text)
        self.in_doubt = in_doubt
        self.lasting = lasting
        self.needs_restart = needs_restart
        self.crowded = crowded


class Identity(NamedTuple):
    """What the first node has made for its cluster. The stored `cookie` is for nodes of release 0.7.0 and earlier."""

    cluster: bytes
    cookie: str


class Row(NamedTuple):
    """One append. `mark` is the checksum of `batch`, below 2**63. An empty batch has the mark 0."""

    n: int
    era: int
    mark: int
    batch: bytes


class SnapshotId(NamedTuple):
    """The state after row `n`. `token`, below 2**63, keeps two snapshots of one row apart."""

    n: int
    token: int
    size_bytes: int


NO_SNAPSHOT = SnapshotId(0, 0, 0)


class View(NamedTuple):
    """What one read found, all as of one moment after it began."""

    cluster: bytes
    era: int
    current: bool
    clock_us: int  # of the server, since 1970
    last: int
    snapshot: SnapshotId
    anchor: tuple[int, int] | None  # the era and the mark of the row `after`, if that exists
    rows: Sequence[Row]  # the first ones above `after`
    beats: Mapping[int, int]  # of the sessions that were asked for, and have signed
    dead: Collection[int] = ()  # those of them whose process has ended, as the operating system says


@runtime_checkable
class HasCookieFile(Protocol):
    """A `LogDatabase` on one machine, whose nodes share a file beside it."""

    def private_cookie(self, entropy: Entropy) -> bytes:
        """After `open`: the cookie in that file, which is created on first use. Raises `CookieError`."""
        ...


@runtime_checkable
class Identifiable(Protocol):
    """A database, of the log or of states, that may have several addresses."""

    async def identities(self) -> Sequence[str]:
        """Ask the server for names that a copy does not have. Two addresses with a name in common lead to one database."""
        ...


@runtime_checkable
class Recognizable(Protocol):
    """A `LogDatabase` that can tell its own restart from a copy."""

    async def exact_names(self) -> Sequence[bytes]:
        """One of them outlasts a restart. Each covers both the address and what the server says, as a clone may share either."""
        ...


@runtime_checkable
class LogDatabase(Protocol):
    """One node's access to the database. It connects when needed, and again after a failure.

    Each call is atomic, is durable when it returns, and raises only `DatabaseProblem`. Calls may be concurrent, and `sign`
    does not queue behind the others. The caller sets the time limits: a cancelled call ends immediately, and is in doubt.
    """

    @property
    def engine(self) -> str:
        """The kind of database: "postgresql" or "sqlite"."""
        ...

    @property
    def where(self) -> str:
        """The address for messages, without a password."""
        ...

    @property
    def proves_deaths(self) -> bool:
        """Whether `View.dead` or `locks_of` shows whose process has ended. A node then needs no watchdog."""
        ...

    @property
    def detects_restores(self) -> bool:
        """Whether a restored backup always ends the era. If not, each session raises the revision to the server's clock."""
        ...

    @property
    def notifies(self) -> bool:
        """Whether the callback of `attend` is known to work now. If not, the node reads more often after a change."""
        ...

    async def own_host(self) -> str:
        """The address of this machine on the way to the database. The database need not be up."""
        ...

    async def open(self, proposed: Identity | None) -> Identity:
        """Return the cluster's identity. Many nodes may call this concurrently, and repeatedly.

        If there are no tables, it makes them: with `proposed`, the server's clock in microseconds as the era, and an empty row 1
        of that era. With None, their absence is a lasting problem. No other call makes tables.
        """
        ...

    async def attend(self, holder: str, creation: int, changed: Callable[[], None]) -> None:
        """Say who uses this object, before it has a session. `changed` is called on the loop when a read may find news."""
        ...

    async def read(self, after: int, sessions: Sequence[SessionInfo]) -> View:
        """Read the head, the log after a row, and the signs of these sessions. A standby raises `DatabaseProblem`."""
        ...

    async def append(self, era: int, mark: int, batch: bytes) -> int | None:
        """Add a row, and return its number. Returns None, and does nothing, unless `era` is current."""
        ...

    async def sign(self, era: int, session: int, beat: int) -> bool:
        """Raise a session's beat to at least this one, as durably as a row. Returns False unless `era` is current."""
        ...

    async def begin_era(self, before: int, era: int) -> None:
        """If the head has the era `before`, current or not, give it this higher one, of this server."""
        ...

    async def put_part(self, snapshot: SnapshotId, part: int, data: bytes) -> None: ...

    async def get_part(self, snapshot: SnapshotId, part: int) -> bytes | None: ...

    async def set_snapshot(self, era: int, snapshot: SnapshotId) -> bool:
        """Record a complete snapshot in the head. Returns False unless `era` is current, and the head's has a lower `n`."""
        ...

    async def trim(self, era: int, below: int, revision: int, living: Collection[int]) -> bool:
        """If `era` is current, delete some of what is needless. Returns whether there may be more.

        That is the rows (lowest first) and the snapshots whose `n` is below `below`, and the signs of the sessions up to
        `revision` that are not `living`.
        """
        ...

    async def close(self) -> None:
        """Release everything, without waiting for a server that does not reply. Closing twice does no harm."""
        ...


def locks_of(database: LogDatabase | None) -> LockFiles | None:
    """The lock files that a database keeps beside itself, if it does. It holds the node's lock from `attend` until `close`."""
    found = getattr(database, "locks", None)
    return found if isinstance(found, LockFiles) else None
