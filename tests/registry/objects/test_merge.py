"""`Merge` counts each owner's changes once, changes no argument, and refuses a type that could mean several things."""

import operator
import re
from collections import Counter, defaultdict, deque
from copy import deepcopy
from dataclasses import dataclass, field, make_dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import IntEnum
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate import Merge, Name, Parked, Pid, Singleton
from quorate.jepsen_like import Simulation, simulate

type Count = Annotated[int, Merge.ADD]
type Log[T] = Annotated[list[T], Merge.APPEND]
type Best = Annotated[int, Merge.MAXIMUM]


def parked(state, base):
    return Parked(state, 1, "a", base)


def merge(kind, base, earlier, later):
    return Merge(kind, first=base)(later, parked(earlier, base))


# -- the laws


@dataclass
class Game:
    title: str = ""
    stock: Count = 100
    best: Best = 0
    votes: dict[str, Count] = field(default_factory=dict)
    log: Log[str] = field(default_factory=list)
    teams: dict[str, set[str]] = field(default_factory=dict)


merge_games = Merge(Game, first=Game())
words = st.sampled_from("abc")
numbers = st.integers(-3, 3)
games = st.builds(
    Game,
    words,
    numbers,
    numbers,
    st.dictionaries(words, numbers),
    st.lists(words, max_size=4),
    st.dictionaries(words, st.sets(words)),
)
moves = st.lists(st.tuples(words, words, numbers), max_size=4)
few = settings(max_examples=40)


def played(game, *histories):
    game = deepcopy(game)
    for history in histories:
        for team, player, points in history:
            game.stock -= points
            game.best = max(game.best, points)
            game.votes[player] = game.votes.get(player, 0) + abs(points) + 1
            game.log.append(player)
            game.teams.setdefault(team, set()).add(player)
    return game


@few
@given(games, games)
def test_an_owner_that_changed_nothing_leaves_the_other_state_as_it_is(base, changed):
    assert merge_games(changed, parked(base, base)) == changed
    assert merge_games(base, parked(changed, base)) == changed


@few
@given(st.none() | games, moves, moves, moves)
def test_merges_give_what_one_owner_would_have_after_all_moves(base, first, second, third):
    start = base or Game()
    state = played(start, third)
    for history in (second, first):
        state = merge_games(state, parked(played(start, history), base))
    assert state == played(start, first, second, third)


@few
@given(games, games, games)
def test_only_a_plain_value_and_the_order_of_a_list_depend_on_who_is_later(base, one, other):
    forward, backward = merge_games(other, parked(one, base)), merge_games(one, parked(other, base))
    assert forward.title == (one.title if other.title == base.title else other.title)
    assert sorted(forward.log) == sorted(backward.log)
    assert vars(forward) | {"title": "", "log": []} == vars(backward) | {"title": "", "log": []}


@few
@given(games, games, games)
def test_neither_a_merge_nor_a_change_of_its_result_changes_an_argument(base, earlier, later):
    before = deepcopy((base, earlier, later))
    result = merge_games(later, parked(earlier, base))
    for container in (*result.teams.values(), result.teams, result.votes, result.log):
        container.clear()
    assert (base, earlier, later) == before


@few
@given(st.sets(words), st.sets(words), st.sets(words))
def test_a_set_has_the_additions_and_removals_of_both(base, earlier, later):
    added, removed = (earlier | later) - base, (base - earlier) | (base - later)
    assert merge(set[str], base, earlier, later) == (base | added) - removed


@few
@given(st.sets(st.integers(0, 5)), st.sets(st.integers(0, 5)), st.lists(numbers), st.lists(numbers))
def test_a_list_has_the_removals_and_new_items_of_both(gone_earlier, gone_later, new_earlier, new_later):
    def without(gone):
        return [f"old {number}" for number in range(6) if number not in gone]

    earlier, later = without(gone_earlier) + new_earlier, without(gone_later) + new_later
    expected = without(gone_earlier | gone_later) + new_earlier + new_later
    assert merge(Log[str | int], without(()), earlier, later) == expected


@few
@given(st.lists(words), st.lists(words), st.lists(words))
def test_a_list_counts_its_items_wherever_they_are(base, earlier, later):
    before, one, other = Counter(base), Counter(earlier), Counter(later)
    expected = (before & one & other) + (one - before) + (other - before)
    assert Counter(merge(Log[str], base, earlier, later)) == expected


@pytest.mark.parametrize(
    ("base", "earlier", "later", "expected"),
    [
        ("abc", "bca", "bca", "bca"),  # both rotate
        ("db", "abd", "bcd", "bdac"),  # both append and sort
        ("abc", "bca", "bc", "bc"),  # one reorders, and the other removes
        ("abc", "bc", "cba", "cb"),
        ("abc", "cba", "abcd", "cbad"),  # only one reorders
        ("abc", "abcd", "cba", "cbad"),
        ("aba", "ab", "abac", "abc"),  # one of two equal items is removed
        ("aba", "bac", "abad", "bacd"),
    ],
)
def test_a_new_order_neither_doubles_an_item_nor_brings_one_back(base, earlier, later, expected):
    assert merge(Log[str], [*base], [*earlier], [*later]) == [*expected]


# -- the first state


def test_the_first_state_counts_once_even_if_the_object_has_changed_that_instance():
    first = Game()
    merge_from_first = Merge(Game, first=first)
    first.stock -= 1
    assert merge_from_first(first, parked(Game(stock=98), None)).stock == 97


def test_a_missing_base_is_not_guessed():
    with pytest.raises(ValueError, match="take_over"):
        Merge(Count, first=None)(99, parked(98, None))


class Shop(Singleton[int]):
    merge_stocks = Merge(Count, first=100)

    def take_over(self, state):
        self.stock = 100 if state is None else state

    def hand_over(self):
        return self.stock

    def reconcile(self, parked):
        self.stock = self.merge_stocks(self.stock, parked)

    def sell(self, count):
        self.stock -= count
        return self.stock


def test_the_sales_of_two_owners_that_began_without_a_saved_state_count_once():
    async def main():
        async with Simulation(nodes=3, exports=[Shop]) as sim:
            name = Name(Shop, "shop")
            shop = await sim.node("n1").singleton(name)
            await shop.call(Shop.sell, 3)
            names = {sim.node(one).name: one for one in sim.names}
            owner = names[sim.node("n1").singletons.status_of(name).owner]
            sim.isolate(owner)
            await sim.run_for(10)
            shop = await sim.node("n2" if owner == "n1" else "n1").singleton(name)
            assert await shop.call(Shop.sell, 3) == 97
            sim.heal()
            await sim.run_for(10)
            assert await shop.call(Shop.sell, 0) == 94

    simulate(main)


# -- the kinds of types


class Level(IntEnum):
    LOW = 1
    MIDDLE = 2
    HIGH = 3


@dataclass(frozen=True, slots=True)
class Frozen:
    name: str = ""
    count: Count = 0


@dataclass(frozen=True, slots=True)
class Extended(Frozen):
    more: Count = 0


class Model(pydantic.BaseModel, frozen=True):
    name: str = ""
    count: Annotated[int, pydantic.Field(ge=0), Merge.ADD] = 0


@pydantic.dataclasses.dataclass
class Validated:
    name: str = ""
    count: Count = pydantic.Field(0)


class Struct(msgspec.Struct):
    name: str = ""
    count: Count = 0


class Row(NamedTuple):
    name: str = ""
    count: Count = 0


class Typed(TypedDict):
    name: NotRequired[str]
    count: "Count"


@dataclass
class Box[T]:
    count: T
    name: str = ""


@dataclass
class CountBox(Box[Count]):
    pass


@dataclass
class Tree:
    count: Count
    children: dict[str, Tree]


class Opaque:
    def __init__(self, text):
        self.text = text


type Folder = dict[str, Folder]


def listed(base, earlier, later):
    return f"{base} {earlier} {later}"


@pytest.mark.parametrize("kind", [Frozen, Model, Validated, Struct, Row, Typed, Box[Count], CountBox])
def test_a_record_is_merged_by_field(kind):
    base, earlier, later = kind(name="a", count=1), kind(name="b", count=3), kind(name="a", count=4)
    assert merge(kind, base, earlier, later) == kind(name="b", count=6)
    created = merge(dict[int, kind], {}, {1: kind(name="b", count=2)}, {1: kind(count=2)})
    assert created == {1: kind(name="b", count=4)}


PIDS = Pid("a@host:1", 1, 1), Pid("b@host:1", 1, 1), Pid("a@host:1", 1, 2)
DAYS = [date(2000, 1, day) for day in (1, 2, 3)]
CASES = [
    (Count, 10, 11, 11, 12),
    (Annotated[Decimal, Merge.ADD], Decimal("0.1"), Decimal("0.3"), Decimal("0.2"), Decimal("0.4")),
    (Annotated[int | float, Merge.ADD], 1, 1.5, 3, 3.5),
    (Annotated[timedelta, Merge.ADD], timedelta(1), timedelta(2), timedelta(3), timedelta(4)),
    (Annotated[Counter[str], Merge.ADD], Counter("a"), Counter("aab"), Counter("ab"), Counter("aabb")),
    (Annotated[Count, Merge.MINIMUM], 5, 2, 3, 2),
    (Annotated[date | None, Merge.MAXIMUM], None, DAYS[2], DAYS[1], DAYS[2]),
    (Best, 5, 0, 5, 0),
    (Count | None, None, 2, 3, 5),
    (Log[str], ["a"], ["a", "b"], ["a", "b"], ["a", "b", "b"]),
    (Log[str], [*"abc"], [*"aBc"], [*"bcd"], [*"cBd"]),
    (Annotated[tuple[int, ...], Merge.APPEND], (), (1,), (2,), (1, 2)),
    (
        Annotated[deque[int], Merge.APPEND],
        deque([1, 2], 2),
        deque([2, 3], 2),
        deque([2, 4], 2),
        deque([3, 4]),
    ),
    (Annotated[Frozen, Merge.LATEST], Frozen(), Frozen("b"), Frozen(count=1), Frozen(count=1)),
    (Annotated[Any, Merge.LATEST], 1, True, 1, True),
    (Annotated[str, listed], "a", "b", "c", "a b c"),
    (dict[int, Annotated[str, listed]], {}, {1: "b"}, {1: "c"}, {1: "None b c"}),
    (bool | None, None, True, False, False),
    (Level, Level.LOW, Level.HIGH, Level.MIDDLE, Level.MIDDLE),
    (NewType("Id", str) | Literal[1] | date, "a", 1, DAYS[0], DAYS[0]),
    (Pid, *PIDS, PIDS[2]),
    (frozenset[int], frozenset({1}), frozenset({2}), frozenset({1, 3}), frozenset({2, 3})),
    (frozendict[str, Count], frozendict(), frozendict(a=1), frozendict(a=1), frozendict(a=2)),
    (Frozen, Extended(), Extended(more=1), Extended(more=2), Extended(more=3)),
    (Frozen | Row | str, "none", Row(count=1), Row(count=2), Row(count=3)),
    (Frozen | Row, Row(), Row(count=1), Frozen(count=2), Frozen(count=2)),
    (Tree, Tree(0, {}), *[Tree(1, {"a": Tree(1, {})})] * 2, Tree(2, {"a": Tree(2, {})})),
    (Folder, {}, {"a": {"b": {}}}, {"a": {"c": {}}}, {"a": {"b": {}, "c": {}}}),
]


@pytest.mark.parametrize(("kind", "base", "earlier", "later", "expected"), CASES)
def test_a_value_is_merged_by_its_annotation(kind, base, earlier, later, expected):
    result = merge(kind, base, earlier, later)
    assert (result, type(result)) == (expected, type(expected))


@pytest.mark.parametrize(
    ("kind", "base", "changed", "if_earlier_deletes", "if_later_deletes"),
    [
        (str, "a", "b", {1: "b"}, {}),
        (Best, 1, 2, {1: 2}, {}),
        (Frozen, Frozen(), Frozen("b"), {1: Frozen("b")}, {}),
        (Count, 5, 8, {1: 3}, {1: 3}),
        (Log[str], ["a"], ["a", "b"], {1: ["b"]}, {1: ["b"]}),
        (set[str], {"a"}, {"a", "b"}, {1: {"b"}}, {1: {"b"}}),
        (set[str], {"a", "b"}, {"a"}, {}, {}),
        (dict[str, bool], {"a": True}, {"a": True, "b": True}, {1: {"b": True}}, {1: {"b": True}}),
    ],
)
def test_one_owner_deletes_a_key_that_the_other_changes(
    kind, base, changed, if_earlier_deletes, if_later_deletes
):
    assert merge(dict[int, kind], {1: base}, {}, {1: changed}) == if_earlier_deletes
    assert merge(dict[int, kind], {1: base}, {1: changed}, {}) == if_later_deletes
    assert merge(dict[int, kind], {1: base}, {}, {}) == {}
    assert merge(kind | None, base, changed, None) == if_later_deletes.get(1)


def test_a_defaultdict_keeps_its_function():
    earlier, later = defaultdict(int, a=1), defaultdict(int, b=1)
    assert merge(defaultdict[str, Count], {}, earlier, later)["c"] == 0


def test_a_change_is_found_by_content_and_not_by_equality():
    @dataclass
    class State:
        hidden: Count = field(compare=False)
        opaque: Annotated[Opaque, Merge.LATEST] = field(compare=False)
        ratio: Annotated[float, Merge.LATEST] = field(compare=False)

    base, later = State(0, Opaque("a"), float("nan")), State(1, Opaque("a"), float("nan"))
    result = merge(State, base, State(1, Opaque("b"), 0.5), later)
    assert (result.hidden, result.opaque.text, result.ratio) == (2, "b", 0.5)


def test_a_field_that_init_does_not_take_is_merged():
    @dataclass
    class State:
        count: Count = field(init=False, default=0)

    base, changed = State(), State()
    changed.count = 2
    assert merge(State, base, changed, changed).count == 4


def test_a_function_that_changes_its_arguments_changes_no_state():
    def drain(base, earlier, later):
        return [base.pop(), earlier.pop(), later.pop()]

    states = [1], [2], [3]
    assert merge(Annotated[list[int], drain], *states) == [1, 2, 3]
    assert states == ([1], [2], [3])


class Open(pydantic.BaseModel, extra="allow"):
    pass


@pytest.mark.parametrize(
    ("kind", "message"),
    [
        (int, "State.part: a number can mean several things. Write Annotated[int, quorate.Merge.ADD]"),
        (dict[str, Box[float | None]], "State.part[...].count: a number"),
        (Counter[str], "Annotated[collections.Counter[str], quorate.Merge.ADD]"),
        (list[str], "If its items never change, write Annotated[list[str], quorate.Merge.APPEND]"),
        (tuple[str, str], "Write Annotated[tuple[str, str], quorate.Merge.LATEST]"),
        (str | set[str], "Write Annotated[str | set[str], quorate.Merge.LATEST]"),
        (Annotated[int | float, "metres"] | None, "State.part: a number"),
        (Opaque, "there is no rule for Opaque"),
        (Any, "Any does not say what it holds"),
        (dict, "dict does not say what it holds"),
        (set, "set does not say what it holds"),
        (Box, "State.part.count: T does not say what it holds"),
        (Open, "the extra fields of Open have no types"),
        ("Unknown", "its type Unknown is not defined yet"),
        (Annotated[bool, Merge.ADD], "quorate.Merge.ADD does not apply to bool"),
        (Annotated[Level, Merge.ADD], "quorate.Merge.ADD does not apply to Level"),
        (Annotated[str, Merge.APPEND], "quorate.Merge.APPEND does not apply to str"),
        (Annotated[set[int], Merge.MAXIMUM], "quorate.Merge.MAXIMUM does not apply to set[int]"),
        (Annotated[dict[str, int], Merge.ADD], "Annotate its values instead"),
        (Annotated[int, operator.add], "add does not take (base, earlier, later)"),
        (dict[str, Game], "State.part[...].stock: both owners may create this Game"),
        (Game | None, "State.part.stock: both owners may create this Game"),
    ],
)
def test_an_ambiguous_type_is_refused_with_its_path_and_a_cure(kind, message):
    with pytest.raises(TypeError, match=re.escape(message)):
        Merge(make_dataclass("State", [("part", kind)]), first=None)


def test_a_subclass_is_examined_with_its_base():
    pet = make_dataclass("Pet", [])
    dog = make_dataclass("Dog", [("age", int)], bases=(pet,))
    with pytest.raises(TypeError, match=re.escape("Pet(Dog).age")):
        Merge(pet, first=dog(1))


# -- the items of a list


class FrozenStruct(msgspec.Struct, frozen=True):
    replies: tuple[FrozenStruct, ...]


@dataclass(frozen=True)
class Sealed[T]:
    part: T


@dataclass(frozen=True)
class Event:
    pass


@dataclass(frozen=True)
class Tagged(Event):
    tags: set[str]


@pytest.mark.parametrize(
    ("item", "path"),
    [
        (Game, ""),
        (Validated, ""),
        (Open, ""),
        (Struct, ""),
        (Typed, ""),
        (Opaque, ""),
        (Any, ""),
        (dict[str, str], ""),
        (str | Log[str], ""),
        (tuple[str, list[str]], "[...]"),
        (frozendict[str, Game], "[...]"),
        (Sealed[Sealed[Game]], ".part.part"),
        (Event, "(Tagged).tags"),
    ],
)
def test_a_list_of_items_that_can_change_is_refused(item, path):
    message = re.escape(f"state[...]{path}: ") + ".*items that never change.*Keep the items in a dict by id"
    with pytest.raises(TypeError, match=message):
        Merge(Log[item], first=[])


def test_a_list_takes_all_items_that_cannot_change():
    values = float | Decimal | date | Level | Pid | Literal["a"] | None
    records = Frozen | Model | Row | FrozenStruct | Sealed[int]
    kind = Log[values | records | tuple[str, int] | frozenset[str] | frozendict[str, Count]]
    assert merge(kind, [], [Row()], [Frozen()]) == [Row(), Frozen()]


# -- the defaults of a record that both owners create


def player(hint, **default):
    return make_dataclass("Player", [("part", hint, field(**default))])


def model_player(hint, **default):
    return pydantic.create_model("Player", part=(hint, pydantic.Field(**default)))


def validated_player(hint, **default):
    return pydantic.dataclasses.dataclass(player(hint, default=pydantic.Field(**default)))


def struct_player(hint, **default):
    return msgspec.defstruct("Player", [("part", hint, msgspec.field(**default))])


@pytest.mark.parametrize(
    ("hint", "default"),
    [
        (Count, 100),
        (Count | None, 100),
        (dict[str, Count], {"gold": 100}),
        (Annotated[Counter[str], Merge.MINIMUM], Counter("a")),
        (Log[str], ["sword"]),
        (set[str], {"new"}),
        (Frozen, Frozen(count=100)),
        (Frozen | str, Extended(more=100)),
        (Box[Box[Count]], Box(Box(100))),
        (Typed, {"count": 100}),
    ],
)
def test_a_default_that_would_count_twice_is_refused(hint, default):
    kind = player(hint, default_factory=lambda: default)
    with pytest.raises(TypeError, match=r"state\[...\]\.part: both owners may create.*from zero or empty"):
        Merge(dict[str, kind], first={})
    Merge(kind, first=kind())  # here the default is in the base


@pytest.mark.parametrize("declare", [player, model_player, validated_player, struct_player])
def test_the_defaults_of_each_kind_of_record_are_examined(declare):
    for kind in (declare(Count, default_factory=lambda: 100), declare(Row, default=Row(count=100))):
        with pytest.raises(TypeError, match=r"100.* could count once or twice"):
            Merge(dict[str, kind], first={})
    kind = declare(Log[str], default_factory=list)
    assert merge(kind | None, None, kind(part=["a"]), kind(part=["b"])).part == ["a", "b"]


@pytest.mark.parametrize(
    ("hint", "default", "changed"),
    [
        (Frozen, Frozen("guest"), Frozen("ada")),
        (Frozen | Literal[1], 1, Frozen("ada")),
        (Typed, {"name": "guest", "count": 0}, {"name": "ada", "count": 1}),
    ],
)
def test_a_default_that_does_not_count_is_the_base(hint, default, changed):
    kind = player(hint, default_factory=lambda: default)
    assert merge(kind | None, None, kind(changed), kind()) == kind(changed)


@pytest.mark.parametrize("hint", [str, Best, Annotated[set[int], Merge.LATEST], Annotated[Count, listed]])
def test_a_factory_is_not_called_for_a_rule_that_counts_nothing(hint):
    calls = []
    Merge(dict[str, player(hint, default_factory=lambda: calls.append(1))], first={})
    assert not calls


@pytest.mark.parametrize("declare", [model_player, validated_player])
def test_a_counted_default_that_depends_on_other_fields_is_refused(declare):
    with pytest.raises(TypeError, match="its default depends on other fields"):
        Merge(dict[str, declare(Count, default_factory=lambda data: 0)], first={})
    Merge(dict[str, declare(str, default_factory=lambda data: "")], first={})
