"""What a world is: parts that hold real machines, messages in flight, and the steps that can happen next.

The search remembers the result of each method of a world, and of each step, by what it read from the `State`. So they must
depend on nothing else but their arguments and the world's constant settings. The less they read, the faster the search.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable
from typing import Any, Protocol, TypeVar

T = TypeVar("T")


class Beyond(Exception):
    """Raised by a step that would leave the world's bounds. The search does not follow it."""


class State(Protocol):
    """One state of a world. Only the action of a `Step` can change it: other changes are thrown away."""

    def __getitem__(self, part: str) -> Any:
        """A private copy of a part, to read or to change in place."""

    def __setitem__(self, part: str, value: object) -> None:
        """Replace a part."""

    def ask(self, part: str, question: Callable[..., T], *args: Hashable) -> T:
        """`question(copy of the part, *args)`, which must be hashable. The caller then depends only on the answer.

        `question` must be the same object each time: a function or a method, not a lambda made for this call.
        """

    def send(self, message: object) -> None:
        """Put a message in flight. Messages arrive in any order; a queue that keeps its order is a part."""

    def in_flight(self) -> list[Any]:
        """Copies of all messages in flight. The caller then depends on all of them, which is slow."""

    def drop(self, useless: Callable[..., bool], *args: Hashable) -> None:
        """After this step, remove each message in flight for which `useless(message, *args)` is true."""

    def reach(self, goal: str) -> None:
        """Note that one of the world's `goals` has happened."""

    def tell(self, remark: str) -> None:
        """Add to the sentence of this step in a story."""


class Step:
    """Something that can happen: `action(state, *args)`. A story prints `says`.

    `action` is a function or a method of the world, never a closure. It gets copies of `args`. A `fault` uses up one of
    the world's `faults`. A fault or an `optional` step may never happen, so a state with no other steps is quiet.
    An `idle` step, such as a long timer, happens only where the state would otherwise be quiet.
    A step from `World.arrivals` takes its message out of flight, unless it `repeats`.
    """

    __slots__ = ("action", "args", "fault", "idle", "optional", "repeats", "says")

    def __init__(
        self,
        says: str,
        action: Callable[..., object] | None = None,
        *args: object,
        fault: bool = False,
        optional: bool = False,
        idle: bool = False,
        repeats: bool = False,
    ) -> None:
        assert getattr(action, "__closure__", None) is None or hasattr(action, "__self__"), "a closure"
        self.idle = idle
        self.says, self.action, self.args = says, action, args
        self.fault, self.optional, self.repeats = fault, optional or fault, repeats


class World(ABC):
    """A few machines and their environment. Any exception in a step or a check is a counterexample."""

    faults: int = 0
    """The most faults in one story."""
    goals: tuple[str, ...] = ()
    """What must happen in some story, so that the search does not pass for lack of events."""

    @abstractmethod
    def parts(self) -> dict[str, object]:
        """The first state, by the names of its parts. Two parts share no mutable object."""

    @abstractmethod
    def steps(self, state: State, part: str) -> Iterable[Step]:
        """What can happen next at one part. A step may read and change any part."""

    def arrivals(self, state: State, message: Any) -> Iterable[Step]:
        """What can happen next to one message in flight."""
        return ()

    def check(self, state: State) -> None:  # noqa: B027 - a world may assert in its steps instead
        """Assert what holds in every state."""

    def check_quiet(self, state: State) -> None:  # noqa: B027 - a world may promise no progress
        """Assert what holds when only faults and optional steps can change the state."""
