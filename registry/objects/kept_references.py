"""`KeptReferences`: lets the helpers of an object follow a replacement of its state or of a table.

After `self.orders = Orders(self.state.orders)`, an assignment to `self.state.orders` would leave that helper with the former table.
The former table cannot take the new rows, because a variable may keep it as a batch. So the helper's reference is assigned instead.

Only what `take_over` has set follows, because a reference that a message takes may be meant to stay behind. The search is bounded.
For a write through a reference that it misses, see `models/former.py`.
"""

from collections import deque
from collections.abc import Collection, Iterator
from itertools import islice
from types import CellType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any, NamedTuple

from quorate.registry.state.models.records import ATOMS

DEPTH = 4  # of helpers within helpers
WIDTH = 64  # members of each helper
HELPERS = 200  # below each attribute


class Reference(NamedTuple):
    """`key` is that of an item, or the descriptor of a slot. An ordinary attribute is an item of its object's `__dict__`."""

    holder: Any
    key: Any

    def is_same(self, other: "Reference") -> bool:
        return self.holder is other.holder and self.key == other.key

    def get(self) -> object:
        try:
            if isinstance(self.holder, CellType):
                return self.holder.cell_contents
            if isinstance(self.key, MemberDescriptorType):
                return self.key.__get__(self.holder)
            return self.holder.get(self.key) if isinstance(self.holder, dict) else self.holder[self.key]
        except AttributeError, IndexError, ValueError:  # it is empty
            return None

    def set(self, value: object) -> None:
        if isinstance(self.holder, CellType):
            self.holder.cell_contents = value
        elif isinstance(self.key, MemberDescriptorType):
            self.key.__set__(self.holder, value)
        elif not isinstance(self.holder, tuple):
            self.holder[self.key] = value


def _references_in(helper: Any) -> list[Reference]:
    """It calls no property and no `__getattr__` of the program."""
    kind = type(helper)
    if kind is dict:
        return [Reference(helper, key) for key in list(islice(helper, WIDTH))]
    if kind in (list, tuple, deque):
        return [Reference(helper, index) for index in range(len(helper))[-WIDTH:]]
    if kind is FunctionType:
        return [Reference(cell, None) for cell in helper.__closure__ or ()]
    if kind is MethodType:
        return [Reference((helper.__self__,), 0)]
    if issubclass(kind, type | ModuleType) or str(kind.__module__).startswith("quorate."):
        return []
    slots = [one for base in kind.__mro__ if "__slots__" in vars(base) for one in vars(base).values()]
    found = [Reference(helper, one) for one in slots if type(one) is MemberDescriptorType]
    try:
        own = object.__getattribute__(helper, "__dict__")
    except AttributeError:
        return found
    return found + [Reference(own, name) for name in list(islice(own, WIDTH))]


class KeptReferences:
    """Those of one object. `roots` has its tables by their fields, and its instance by an empty name."""

    __slots__ = ("_model", "following")

    def __init__(self, model: type) -> None:
        self._model = model
        # Each reference, its field, and what that field had.
        self.following: list[tuple[Reference, str, object]] = []

    def start(self, attributes: dict[str, Any], roots: dict[str, object]) -> None:
        fields = {id(root): field for field, root in roots.items()}
        for reference in self.find(attributes, fields):
            root = reference.get()
            self.following.append((reference, fields[id(root)], root))

    def has(self, value: object) -> bool:
        return any(root is value and reference.get() is value for reference, _, root in self.following)

    def left_by_helpers(self, attributes: dict[str, Any], roots: dict[str, object]) -> list[str]:
        """The fields whose former contents a helper loses through `follow`. It may have been given them again, as a batch."""
        return [
            field
            for reference, field, root in self.following
            if root is not roots[field] and reference.get() is root
            if reference.holder is not attributes and (not field or root)
        ]

    def follow(self, roots: dict[str, object]) -> None:
        """A reference follows until the program assigns something else to it."""
        self.following = [
            (reference, field, roots[field])
            for reference, field, root in self.following
            if reference.get() is root
        ]
        for reference, _, root in self.following:
            reference.set(root)

    def find(self, attributes: dict[str, Any], ids: Collection[int]) -> list[Reference]:
        """The references to the objects with these ids."""
        if not ids:
            return []
        return [reference for name in attributes for reference in self._search(attributes, name, ids)]

    def _search(self, attributes: dict[str, Any], name: str, ids: Collection[int]) -> Iterator[Reference]:
        waiting = deque([(Reference(attributes, name), 0)])
        seen: set[int] = set()
        while waiting:
            reference, depth = waiting.popleft()
            value = reference.get()
            if id(value) in ids:
                yield reference
            elif type(value) in ATOMS or type(value) is self._model or id(value) in seen:
                continue
            elif depth < DEPTH and len(seen) < HELPERS:
                seen.add(id(value))
                waiting += [(one, depth + 1) for one in _references_in(value) if one.holder is not attributes]
