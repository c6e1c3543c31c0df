"""What the library has found out about a class of singletons or entities, when that was defined.

Settings such as `idle_after_s` are not in it, because a program may assign them later.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class Description:
    """`runs`, `takes_over`, `hands_over`, `reconciles` and `terminates` say whether the class defines that hook."""

    methods: Mapping[str, Callable[..., Any]] = field(default_factory=dict)  # also the library's own
    jobs: Mapping[str, Any] = field(default_factory=dict)  # each `Schedule`, by the name of its method
    only_one: object = None  # the name of the singleton that a loop, a job or a pool declares
    is_named: bool = False  # in its `class` line, or in the decorator of a job
    runs: bool = False
    prepares: bool = False  # it has `take_over` or `run`, on which the methods of a `Durable` may rely
    takes_over: bool = False
    hands_over: bool = False
    reconciles: bool = False
    terminates: bool = False
    only_works: bool = False  # it has `run` or jobs, and handles no messages
    starts_plainly: bool = True  # `take_over` is all that a start needs
    checkpoint_version: int = 0
    durable: bool = False
    schema: Any = None  # the `Schema` of its model

    @property
    def copies(self) -> bool:
        """Whether its state is copied after each message (`shards/copy.py`). A `Durable` has its transactions instead."""
        return self.hands_over and not self.durable

    @property
    def keeps_changes(self) -> bool:
        """Whether it acknowledges changes before they are saved, and merges them after a network partition."""
        return self.copies and self.reconciles

    @property
    def saves_first(self) -> bool:
        """Whether its replies wait for the save of its copy."""
        return self.copies and not self.reconciles


NO_SINGLETON = Description()


def description_of(kind: object) -> Description:
    """`NO_SINGLETON` for anything but a singleton or its class."""
    return getattr(kind, "_quorate_description", NO_SINGLETON)


def waits_for_store(kind: object) -> bool:
    """Whether the objects of a class wait through a grace."""
    chosen: bool | None = getattr(kind, "waits_for_store", None)
    description = description_of(kind)
    return not (description.runs or description.terminates) if chosen is None else chosen
