"""The local names and aliases of the processes of one node, and the checks of addresses."""

from collections.abc import Callable
from typing import Generic, Protocol, TypeVar

from quorate.core.errors import LocalNameTaken
from quorate.core.values.pid import Alias, Pid, RemoteName
from quorate.core.values.text import safe_repr

from .status import ALIVE


class Named(Protocol):
    """A process, as `LocalNames` sees it."""

    pid: Pid
    state: int
    name: str | None
    aliases: set[int] | None


C = TypeVar("C", bound=Named)


class LocalNames(Generic[C]):
    """A process has at most one name, and any number of aliases. They are released when it is dead."""

    __slots__ = ("_creation", "_new_id", "_node", "by_alias", "by_name", "priority")

    def __init__(self, node: str, creation: int, new_id: Callable[[], int]) -> None:
        self._node = node
        self._creation = creation
        self._new_id = new_id
        self.by_name: dict[str, C] = {}
        self.by_alias: dict[int, C] = {}
        self.priority: set[int] = set()
        """The priority aliases."""

    def register(self, cell: C, name: str) -> None:
        """Register a process under a name. Raises `LocalNameTaken`, or `ValueError` if it already has another name."""
        if cell.state != ALIVE:
            return
        if not isinstance(name, str) or not name:
            raise ValueError(f"a local name must be a non-empty string, not {safe_repr(name)}")
        owner = self.by_name.get(name)
        if owner is cell:
            return
        if owner is not None:
            raise LocalNameTaken(f"the local name {name!r} belongs to {owner.pid}", owner.pid)
        if cell.name is not None:
            raise ValueError(f"{cell.pid} is already registered as {cell.name!r}; unregister it first")
        self.by_name[name] = cell
        cell.name = name

    def unregister(self, cell: C) -> None:
        if cell.name is not None:
            del self.by_name[cell.name]
            cell.name = None

    def new_alias(self, cell: C, *, priority: bool = False) -> Alias:
        alias = Alias(self._node, self._creation, self._new_id())
        if cell.state == ALIVE:
            self.by_alias[alias.id] = cell
            if priority:
                self.priority.add(alias.id)
            if cell.aliases is None:
                cell.aliases = set()
            cell.aliases.add(alias.id)
        return alias

    def drop_alias(self, cell: C, alias: Alias) -> bool:
        """Deactivate an alias. False if it is not active, or belongs to another process."""
        if cell.aliases is None or alias.id not in cell.aliases or alias.creation != self._creation:
            return False
        cell.aliases.discard(alias.id)
        self.priority.discard(alias.id)
        return self.by_alias.pop(alias.id, None) is not None

    def has_alias(self, alias: Alias) -> bool:
        return alias.creation == self._creation and alias.id in self.by_alias

    def forget(self, cell: C) -> None:
        """Release the name and the aliases of a dead process."""
        if cell.name is not None:
            self.by_name.pop(cell.name, None)
        for alias in cell.aliases or ():
            self.by_alias.pop(alias, None)
            self.priority.discard(alias)


def no_address(target: object, wanted: str) -> TypeError:
    return TypeError(
        f"{safe_repr(target)} is not {wanted}; use `ref.pid` for a ref, and `whereis(name)` for the pid of a name"
    )


def check_pid(target: object) -> None:
    """Raise `TypeError` if `target` is not a pid. An invalid target in a process's tables would break its exit."""
    if type(target) is not Pid:
        raise no_address(target, "a pid")


def node_itself(node: str) -> RemoteName:
    """The address of a node itself, regardless of its creation. The `services` of its kernel handle calls to it."""
    return RemoteName(node, "")
