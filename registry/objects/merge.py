"""`Merge`: a three-way merge of a declared state, which `reconcile` calls in one line."""

from copy import deepcopy
from typing import Final, TypeForm

from .merge_rules import merged
from .merge_types import Meaning, allows_none, rule_for
from .singleton import Parked


class Merge[State]:
    """Merges a parked state into that of the living owner, by the annotations of the state's type.

        @dataclass
        class Shop:
            stock: Annotated[int, quorate.Merge.ADD] = 100
            buyers: set[str] = field(default_factory=set)

        merge_shops = quorate.Merge(Shop, first=Shop())

        def reconcile(self, parked: quorate.Parked[Shop]) -> None:      # in a `Singleton[Shop]`
            self.shop = merge_shops(self.shop, parked)

    A value that only one owner has changed keeps that change. If both have changed it:

    * Dataclasses, models, structs, named tuples and dicts are merged by field and key.
    * A set gets the additions and removals of both.
    * A string, a bool, an enum, a date or a similar value stays as the living owner has it, because that owner is the later one.
    * Any other type needs a rule in `Annotated`: one of the attributes below, or a function of `(base, earlier, later)`.
      The function returns the merged value. Its `base` is None if both owners have created the value.

    `first` is the state that `take_over(None)` builds. It is the base if nothing was saved before the owners parted.
    Pass None if each object is created with a state.

    Raises `TypeError` if a part of the type lacks a rule, or if a record that both owners may create has a default that
    would count twice. The error names the field, and what to write.

    No merge keeps an invariant such as "a seat is sold once". That needs a class without `reconcile`, which saves before it replies.
    `docs/merging.md` has the rules for deleted keys and trimmed lists.
    """

    ADD: Final = Meaning.ADD
    """For a number or a `Counter`: the changes of both owners count."""

    APPEND: Final = Meaning.APPEND
    """For a list of items that never change: those that neither owner has removed, then the earlier owner's new items, then
    the later owner's. A mutable item type is refused. Keep such items in a dict by id."""

    MAXIMUM: Final = Meaning.MAXIMUM
    """The greater of the two owners' values stays."""

    MINIMUM: Final = Meaning.MINIMUM
    """The lesser of the two owners' values stays."""

    LATEST: Final = Meaning.LATEST
    """For any type: the living owner's value stays as a whole."""

    def __init__(self, kind: TypeForm[State], /, *, first: State | None) -> None:
        self._rule = rule_for(kind)
        self._first = deepcopy(first)  # `take_over` may use and change the same object
        self._knows_first = first is not None or allows_none(kind)

    def __call__(self, state: State, parked: Parked[State], /) -> State:
        """Return `state` with the changes that `parked.state` has beyond `parked.base`.

        It changes no argument, and the result shares no mutable part with them.
        Raises `ValueError` if there is neither a base nor `first`.
        """
        if parked.base is None and not self._knows_first:
            raise ValueError(
                "the parked state was not merged, because it has no base and this Merge has first=None. "
                "Pass the state that take_over(None) builds as `first`"
            )
        base = self._first if parked.base is None else parked.base
        result: State = merged(self._rule, base, deepcopy(parked.state), deepcopy(state))
        return result
