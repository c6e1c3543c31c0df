"""Works out which singletons would move if the members were different. Pure: nothing is moved."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from quorate.registry.records.members import Member

from .choice import Balancing, Choice, PlacementInput

Move = tuple[PlacementInput, str | None]
"""A singleton, and the node that it would go to. None: no node could run it."""


def forecast(members: Mapping[str, Member], singletons: Sequence[PlacementInput]) -> Iterator[Move | None]:
    """Yield each move, and None after any other step, so that the caller can pause.

    The rules are those of the planner. It may meet the singletons in another order, and then chooses other ones for a node, but about
    as many. Moves that would have to wait (`calm.py`) are included.
    """
    choice = Choice(members)
    for wanted in singletons:
        choice.count(wanted, wanted.assigned)
        yield None
    leaving: list[PlacementInput] = []
    staying: list[PlacementInput] = []
    for wanted in singletons:
        (staying if choice.may_stay(wanted) else leaving).append(wanted)
        yield None
    for wanted in leaving + staying:
        goal = choice.goal(replace(wanted, owner=None), Balancing(fills=True))
        if goal == wanted.assigned:
            yield None
        else:
            choice.count(wanted, goal)
            yield wanted, goal
