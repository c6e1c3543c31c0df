"""Typed groups, and their members as a program sees them."""

from dataclasses import dataclass
from typing import Any, ClassVar, Generic, TypeVar, cast

from quorate.core import GenServer, Kernel, Pid, Ref, record

from .topic import GroupName, is_of_kind

S_co = TypeVar("S_co", bound=GenServer, covariant=True, default=Any)
M_co = TypeVar("M_co", covariant=True, default=object)


@dataclass(frozen=True, slots=True)
class Group(Generic[S_co, M_co]):
    """A group whose members have one class: `ONLINE = Group(Connection, "online", metadata=str)`.

    `metadata` is the type of their metadata, which `join` checks. Only `key` identifies the group. A `Topic` with the same key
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


def seen_member(kernel: Kernel, pid: Pid, metadata: object, name: object) -> GroupMember[Any, Any]:
    """A member that has a `ref`."""
    member: Any = GroupMember(pid, metadata, name)
    member._kernel = kernel
    return member  # type: ignore[no-any-return]


class GroupMembers(list[GroupMember[S_co, M_co]]):
    """A list of members, which says whether it has all. In a message, it becomes a plain list."""

    _quorate_sent_as_list: ClassVar[bool] = True

    complete: bool = False
    """False if members may be missing: this node has not heard from a member of the cluster, cannot reach one, or has no lease."""
