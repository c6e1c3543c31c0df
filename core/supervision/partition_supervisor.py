"""Supervises several instances of one server, the partitions. Each serves a share of the keys.

    pool = await node.start(PartitionSupervisor, child(Cache), partitions=8)
    caches = Partitions(pool, Cache)
    value = await caches.ref_for("customer 17").call(Cache.get, "name")

A key always belongs to the same partition: on every node, in every release, and after a restart. So calls for
one key are handled in order, without waiting for the other partitions. The number of partitions is fixed when
the supervisor starts. (https://hexdocs.pm/elixir/PartitionSupervisor.html)
"""

from collections.abc import Callable
from typing import Any, ClassVar, Generic, TypeVar

import xxhash

from quorate.core.errors import ConfigError, NoProcess, NoSuchChild, QuorateError, SupervisorError
from quorate.core.servers.gen_server import GenServer
from quorate.core.servers.invocation import CallRejected
from quorate.core.servers.ref import Ref
from quorate.core.servers.server_cell import ServerCell
from quorate.core.values.canonical import canonical
from quorate.core.values.pid import Pid

from .child_spec import ChildSpec
from .supervisor import Supervisor

S = TypeVar("S", bound=GenServer)


class PartitionSupervisor(Supervisor):
    """A supervisor of `partitions` children. All have the same spec, or the one that `spec(number)` returns,
    from 0 on.

    Their ids are their numbers ("0", "1", ...). If the spec has a `name`, theirs are "name/0" and so on. A
    partition that crashes is restarted alone. `intensity` and `period_s` count the restarts of all partitions
    together.
    """

    # These cannot be called, because the number of partitions is fixed.
    _quorate_hooks: ClassVar[frozenset[str]] = frozenset({"start_child", "delete_child"})

    def __init__(
        self,
        spec: ChildSpec | Callable[[int], ChildSpec],
        partitions: int,
        *,
        intensity: int | None = None,
        period_s: float | None = None,
    ) -> None:
        if partitions < 1:
            raise ConfigError(f"partitions must be 1 or more, not {partitions}")
        self._partitions = partitions
        specs = [spec if isinstance(spec, ChildSpec) else spec(number) for number in range(partitions)]
        super().__init__(
            [
                one.options(id=str(number), name=None if one.name is None else f"{one.name}/{number}")
                for number, one in enumerate(specs)
            ],
            strategy="one_for_one",
            intensity=intensity,
            period_s=period_s,
        )

    def pid_for(self, key: object) -> Pid:
        """The process that serves `key` now.

        Raises `NoSuchChild` while it is not running, and `SupervisorError` for a value that cannot be a key.
        """
        try:
            return self._pid_for(key)
        except NoSuchChild as error:
            raise CallRejected(error) from None
        except QuorateError as error:  # the value cannot be a key
            raise CallRejected(SupervisorError(f"{error}; nothing happened")) from error

    def ref_for(self, key: object) -> Ref[Any]:
        """As `pid_for`, but returns a ref, for partitions that are servers. `Partitions` does it with types
        and without a call.
        """
        return Ref(self._quorate_cell.kernel, self.pid_for(key))

    def _pid_for(self, key: object) -> Pid:
        number = partition_of(key, self._partitions)
        row = self._the_tree().row(str(number))
        if row.pid is None:
            raise NoSuchChild(
                f"the supervisor's partition {number} is {row.status}; nothing happened, try again"
            )
        return row.pid


class Partitions(Generic[S]):
    """The partitions of a `PartitionSupervisor` on the same node. `server` is their class."""

    __slots__ = ("_supervisor",)

    def __init__(self, supervisor: Ref[PartitionSupervisor], server: type[S]) -> None:
        self._supervisor = supervisor

    def ref_for(self, key: object) -> Ref[S]:
        """The server that serves `key`. Look it up for each use, because a restarted server has a new pid.

        `key` is any value that can be a name. Raises `NoSuchChild` while the server is not running, `NoProcess` if
        the supervisor has exited or is on another node, and `EncodeError` for a value that cannot be a key.
        """
        kernel = self._supervisor._kernel
        cell = kernel.find(self._supervisor.pid)
        if not isinstance(cell, ServerCell) or not isinstance(cell.server, PartitionSupervisor):
            raise NoProcess(f"there is no PartitionSupervisor {self._supervisor.pid} on {kernel.name}")
        return Ref(kernel, cell.server._pid_for(key))


def partition_of(key: object, partitions: int) -> int:
    """The number of the partition that serves a key. Pure, and the same on every node.

    Raises `EncodeError` for a value that cannot be a name.

    >>> partition_of("customer 17", 8)
    7
    """
    return xxhash.xxh3_64_intdigest(canonical(key)) % partitions
