"""Typed groups, and their members as a program sees them."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ClassVar, Generic, TypeVar, cast

from quorate.core import DecodeError, GenServer, Kernel, Pid, Ref, record
from quorate.registry.records.keys import decode_name, encode_prefix, unqualified

from .group_machine import Row
from .topic import GroupName, is_of_kind

S = TypeVar("S", bound=GenServer, default=Any)
M = TypeVar("M", default=object)
S_co = TypeVar("S_co", bound=GenServer, covariant=True, default=Any)
M_co = TypeVar("M_co", covariant=True, default=object)


@dataclass(frozen=True, slots=True)
class Group(Generic[S_co, M_co]):
    """A group whose members have one class: `ONLINE = Group(Connection, "online", metadata=str)`.

    `metadata` is the type of their metadata, which `join` checks, and which needs no export. Only `key` identifies the group. A `Topic` with the same key
    gives its messages a type.
    """

    kind: type[S_co]
    key: GroupName
    metadata: type[M_co] = cast("type[M_co]", object)  # noqa: RUF009 -- it is a class

    def __post_init__(self) -> None:
        if isinstance(self.kind, str):
            raise TypeError(f"a Group takes the class first, and then the name, such as {self.kind!r:.100}")

    def check(self, metadata: object) -> None:
        """For `Groups.join`. Raises `TypeError`."""
        if not is_of_kind(metadata, self.metadata):
            raise TypeError(
                f"the group {self.key!r} has metadata of {self.metadata}, not of {type(metadata)}; nothing was changed"
            )


class _Seen:
    """Knows the node that has listed it. That is no field, so it is neither compared nor sent."""

    __slots__ = ("_kernel",)
    _kernel: Kernel


@record(frozen=True, slots=True)
class GroupMember(_Seen, Generic[S_co, M_co]):
    """A member of a group, and its metadata (a `DecodeError` if this node cannot decode that).

    `name` is the name to whose claim the membership is tied, or None.
    """

    pid: Pid
    metadata: M_co = cast("M_co", None)
    name: Any = None

    @property
    def ref(self) -> "Ref[S_co]":
        """The ref of the process. Like any ref, it is not sent: a member that came in a message has only its `pid`."""
        try:
            return Ref(self._kernel, self.pid)
        except AttributeError:
            raise AttributeError(
                "this member was sent, copied or constructed, so it has no ref; use node.ref(member.pid, TheClass)"
            ) from None

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.pid, self.metadata, self.name)


class MemberReader:
    """Makes members of rows, for one namespace of one node."""

    def __init__(self, kernel: Kernel, metadata_of: Callable[[Row], object], namespace: str) -> None:
        self.prefix = encode_prefix("", namespace)  # of the encoded names in the namespace
        self._kernel = kernel
        self._metadata_of = metadata_of
        self._namespace = namespace

    def member(self, row: Row) -> GroupMember[Any, Any]:
        member = GroupMember(
            row.pid, self._metadata_of(row) if row.metadata else None, self._name(row) if row.name else None
        )
        seen: _Seen = member  # which is not frozen
        seen._kernel = self._kernel
        return member

    def _name(self, row: Row) -> object:
        try:
            name = decode_name(row.name)
        except DecodeError as error:  # from a faulty peer
            return error
        is_inside = self._namespace and row.name.startswith(self.prefix)
        return unqualified(self._namespace, name) if is_inside else name


class GroupMembers(list[GroupMember[S, M]]):
    """A list of members, which says whether it has all. In a message, it becomes a plain list."""

    _quorate_sent_as_list: ClassVar[bool] = True

    complete: bool = False
    """False if members may be missing: this node has not heard from a member of the cluster, cannot reach one, or has no lease."""
