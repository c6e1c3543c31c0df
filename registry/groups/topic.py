"""Groups with typed messages, and their subscribers in plain asyncio code."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from types import GenericAlias
from typing import Any, Generic, Self, TypeVar, cast, get_origin

from quorate.core import NotCallable, Pid, ProcessNode, Request, start_proxy

from .fanout import Missed

T = TypeVar("T")

GroupName = str | bytes | int | tuple[Any, ...]

SLICE = 100  # messages that a subscriber takes before other tasks run


@dataclass(frozen=True)
class Topic(Generic[T]):
    """A group whose messages have one type: `PRICES = Topic(Price, "prices")`.

    Only `key` identifies the group. If `kind` is a class of yours, all nodes have to export it.
    """

    kind: type[T]
    key: GroupName

    def __post_init__(self) -> None:
        if isinstance(self.kind, str):
            raise TypeError(f"a Topic takes the type first, and then the name, such as {self.kind!r:.100}")

    def accepts(self, message: object) -> bool:
        """Whether a message is of this topic's kind. The members of a `list[int]` and the like are not checked."""
        return is_of_kind(message, self.kind)


def is_of_kind(value: object, kind: Any) -> bool:
    """Whether a value has a type, as far as `isinstance` can tell."""
    kind = get_origin(kind) if isinstance(kind, GenericAlias) else kind
    if kind is float:
        kind = int | float  # as for type checkers
    try:
        return isinstance(value, kind)
    except TypeError:  # `Any`, a `TypedDict` or a protocol
        return True


class Subscriber(Generic[T]):
    """The messages of a topic, for code that is no process. It is a member of the group while the block runs.

        async with node.groups.subscribe(PRICES) as prices:
            async for price in prices: ...

    Entering waits until the other nodes know of it, so it gets all that is published from then on. `unreached` has the nodes
    that are down, cut off, or have not confirmed within 2 s: it gets their messages only from when they are back.

    `missed` counts the messages that were dropped before the last one that was read. The iteration ends when the block ends,
    or the node closes.
    """

    def __init__(
        self,
        node: ProcessNode,
        join: Callable[[Pid], object],
        spread: Callable[[], Awaitable[list[str]]] | None = None,
    ) -> None:
        self.missed = 0
        self.unreached: list[str] = []
        self._spread = spread
        self._node = node
        self._join = join
        self._pid: Pid | None = None
        self._messages: deque[object] = deque()
        self._taken = 0
        self._news = asyncio.Event()

    @property
    def pid(self) -> Pid:
        """The pid under which it is a member."""
        if self._pid is None:
            raise RuntimeError("enter the subscription first: `async with ….subscribe(…) as messages:`")
        return self._pid

    async def __aenter__(self) -> Self:
        if self._pid is not None:
            raise RuntimeError("this subscription was used before: call subscribe() again")
        self._pid = start_proxy(
            self._node.lowlevel.kernel, self._accept, "subscriber", waiting=self._messages.__len__
        ).pid
        self._node.watch(self._pid, lambda _: self._news.set())
        try:
            self._join(self._pid)
            if self._spread is not None:
                self.unreached = await self._spread()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        self._node.lowlevel.kernel.stop_process(self.pid, "normal")
        self._messages.clear()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        self._taken += 1
        if self._taken % SLICE == 0:
            await asyncio.sleep(0)
        while self._messages or not self._node.lowlevel.kernel.has_ended(self.pid):
            if not self._messages:
                self._news.clear()
                await self._news.wait()
            elif type(message := self._messages.popleft()) is Missed:
                self.missed += message.count
            else:
                return cast("T", message)
        raise StopAsyncIteration

    def _accept(self, message: object) -> None:
        if type(message) is Request:
            message.fail(NotCallable(f"{self._pid} is a subscriber, which has no methods; nothing happened"))
        else:
            self._messages.append(message)
            self._news.set()
