"""A dict that is assigned to a `Table` field is a table immediately, not only after the commit."""

from dataclasses import dataclass, field

from quorate import Durable, Sandbox, Table


@dataclass
class Stock:
    counts: Table[str, int] = field(default_factory=Table)


class Shelf(Durable[Stock]):
    def replace(self, counts):
        self.state.counts = counts
        return self.fruits()

    def fruits(self):
        return [fruit for fruit in ("apple", "pear", "plum") if fruit in self.state.counts]


def test_the_table_has_exactly_the_keys_of_the_assigned_dict():
    with Sandbox(Shelf) as box:
        shelf = box.entity(Shelf, "x")
        assert shelf.call(Shelf.replace, {"apple": 1}) == ["apple"]
        assert shelf.call(Shelf.replace, {"pear": 0}) == ["pear"]
        assert shelf.call(Shelf.fruits) == ["pear"]
