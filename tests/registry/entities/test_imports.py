"""An exported state can be edited and imported."""

import asyncio
import json
from copy import deepcopy
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import pydantic
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from pydantic import BaseModel

import quorate
from quorate.cli.json_text import json_text
from quorate.core import Codec
from quorate.core.values.codec import ELEMENTS_LIMIT
from quorate.durable.entities import lines
from quorate.durable.entities.mask import STARS
from quorate.jepsen_like import Simulation, simulate


class Size(Enum):
    SMALL = 1
    LARGE = 2


class Item(pydantic.BaseModel):
    price: Decimal = Decimal(0)
    size: Size = Size.SMALL
    lasts: timedelta = timedelta(days=1)
    at: datetime | None = None


@dataclass
class State:
    rows: quorate.Table[int, Item]
    seats: quorate.Table[str, int]
    skus: dict[str, int] = field(default_factory=dict)
    cents: int = 0
    items: list[Item] = field(default_factory=list)
    secret: pydantic.SecretStr | None = None
    anything: Any = None


class Order(quorate.Durable[State], name="order"):
    def take_over(self, state):
        assert self.state.cents >= 0
        self.cached = self.state.cents

    def put(self, **fields):
        for name, value in fields.items():
            setattr(self.state, name, value)

    def fill(self, items: list[Item]):
        self.put(items=items, secret=pydantic.SecretStr("hidden"))
        self.state.rows.update({at: one.model_copy() for at, one in enumerate(items)})

    def add(self):
        self.state.cents += 1
        return self.state.cents

    async def add_later(self):
        await self.set_reminder(Order.add, after_s=20)

    def read(self):
        state = self.state
        items = [(one, sorted(one.model_fields_set)) for one in [*state.items, *state.rows.values()]]
        return [state.cents, state.secret and state.secret.get_secret_value(), state.anything, repr(items)]

    def send(self, to):
        self.node.entity(Order, to).after_save(Order.add)

    def start(self):
        return self.cached, self.fence


class Loose(BaseModel):
    a: int = 0
    value: Any = None
    rows: quorate.Table[Any, Any]


class Plain(quorate.Durable[Loose], name="plain"):
    def put(self, anything):
        self.state.value, self.state.rows[1, "a"] = anything, deepcopy(anything)

    def read(self):
        return [self.state.value, dict(self.state.rows)]


@dataclass
class Total:
    total: int = 0


class Newer(quorate.Durable[Total], name="newer"):
    state_version = 1

    def upgrade(self, old):
        old.state["total"] = old.state.pop("cents")

    def read(self):
        return self.state.total


def run(steps, nodes=2):
    async def main():
        async with Simulation(seed=1, nodes=nodes, store="sql", exports=[Order, Plain, Newer]) as sim:
            await sim.start("n1", steps(sim.node("n1")))

    simulate(main)


async def edited(entities, key, **fields):
    line = json.loads(json_text(await entities.export_state(key)))
    return line | {"state": line["state"] | fields}


ZONES = [None, UTC, ZoneInfo("Europe/Berlin")]
TIMES = st.datetimes(datetime(1990, 1, 1), datetime(2090, 1, 1), timezones=st.sampled_from(ZONES))
TEXTS = st.text(max_size=5) | st.sampled_from(["1", "nan", "$bytes", "$type", STARS])
KEYS = st.one_of(
    TEXTS, st.integers(), st.uuids(), st.dates(), st.binary(max_size=3), st.tuples(st.integers(), TEXTS)
)
PRICES = st.decimals(allow_nan=False, allow_infinity=False)
VALUES = st.recursive(
    st.one_of(
        KEYS, st.none(), st.booleans(), st.floats(), PRICES, TIMES, st.timedeltas(), st.sets(KEYS, max_size=1)
    ),
    lambda inner: st.lists(inner) | st.tuples(inner, inner) | st.dictionaries(KEYS, inner),
    max_leaves=8,
)
ITEMS = st.fixed_dictionaries({}, optional={"price": PRICES, "size": st.sampled_from(Size), "at": TIMES})


@pytest.mark.long
@settings(max_examples=40, deadline=None, phases=[Phase.generate])
@given(KEYS, VALUES, st.lists(ITEMS.map(Item.model_validate), max_size=3))
def test_an_export_and_an_import_give_equal_states(key, anything, items):
    async def steps(node):
        await node.entity(Order, key).call(Order.fill, items)
        await node.entity(Order, key).call(Order.put, anything=anything)
        await node.entity(Plain, key).call(Plain.put, [anything, {1: b"", "1": ()}])
        for kind in (Order, Plain):
            them, ref = node.entities(kind), node.entity(kind, key)
            line, before = await edited(them, key), await ref.call(kind.read)
            assert await them.import_state(line) == "unchanged"
            await them.delete(key)
            assert await them.import_state(line, create=True) == "created"
            assert repr(await ref.call(kind.read)) == repr(before)
            assert (await them.export_state(key))["digest"] == line["digest"]

    run(steps, nodes=1)


def test_an_import_restarts_the_entity_and_keeps_what_else_it_stores():
    async def steps(node):
        orders, ref = node.entities(Order), node.entity(Order, 1)
        await ref.call(Order.fill, [Item(), Item(size=Size.LARGE)])
        await ref.once("k").call(Order.add)
        await ref.call(Order.add_later)
        line, start = await edited(orders, 1, cents=50), await ref.call(Order.start)
        line["state"]["rows"]["$table"]["7"] = {"price": 1.5, "at": "2030-01-01T00:00:00Z"}
        line["state"]["rows"]["$table"]["0"]["lasts"] = "2 days, 0:00:00"
        del line["state"]["items"][0]
        assert await orders.import_state(line, dry_run=True) == "changed"
        assert await ref.call(Order.start) == start
        reads = [ref.call(Order.read) for _ in range(6)]
        assert "changed" in await asyncio.gather(*reads[:3], orders.import_state(line), *reads[3:])
        assert await orders.import_state(line) == "unchanged"
        assert (await ref.call(Order.start))[0] == 50
        assert await ref.once("k").call(Order.add) == 1
        await asyncio.sleep(30)
        assert (await ref.call(Order.read))[:2] == [51, "hidden"]
        assert (await orders.show(1)).state["rows"][7]["price"] == Decimal("1.5")

    run(steps)


def test_a_value_takes_no_type_from_its_neighbour_or_position():
    async def steps(node):
        orders, ref = node.entities(Order), node.entity(Order, 1)
        kept = ["007", 2**60 + 1, 2.0, datetime(2030, 1, 1, tzinfo=ZONES[2])]
        await ref.call(Order.put, anything={"a": Decimal(1), "log": [Decimal(1), *kept]}, skus={"1": 1})
        line = await edited(orders, 1, skus={"4712": 2})
        line["state"]["anything"]["zip"] = "01234"
        del line["state"]["anything"]["log"][0]
        await ref.call(Order.add)
        await orders.import_state(line, overwrite=True)
        assert repr((await ref.call(Order.read))[2]) == repr({"a": Decimal(1), "log": kept, "zip": "01234"})
        assert (await orders.show(1)).state["skus"] == {"4712": 2}

    run(steps)


@pytest.mark.parametrize(("overwrite", "cents"), [(False, 0), (True, 0), (True, 1)])
def test_a_repeated_import_undoes_no_later_write(overwrite, cents):
    async def steps(node):
        orders, ref = node.entities(Order), node.entity(Order, 1)
        await ref.call(Order.add)
        await orders.import_state(line := await edited(orders, 1, cents=cents), overwrite=overwrite)
        await ref.call(Order.add)
        assert await orders.import_state(line, overwrite=overwrite) == "repeated"
        assert (await ref.call(Order.read))[0] == cents + 1
        assert await orders.import_state(await edited(orders, 1, cents=cents)) == "changed"
        await ref.call(Order.add)
        assert await orders.import_state(line, overwrite=overwrite) == "repeated"
        await orders.delete(1)
        assert await orders.import_state(line, create=True) == "created"

    run(steps)


def test_the_stored_mark_of_an_import_is_read():
    order = lines.Order('{"key": 1, "state": {"a": 1}, "version": 0}', True, False, False)
    stored = {b"a": b"\2", b"\0imported1": bytes.fromhex("813267a8d5130a2876d316d7")}
    assert asyncio.run(lines.plan(order, Plain, stored, Codec(), ELEMENTS_LIMIT)) == ("repeated", {})


def test_a_write_that_races_with_an_import_is_never_lost():
    async def steps(node):
        async def add(key):
            await asyncio.sleep(key / 2000)
            await node.entity(Order, key).call(Order.add)

        orders = node.entities(Order)
        for key in range(20):
            await add(key)
            line = await edited(orders, key, cents=100)
            added, outcome = await asyncio.gather(add(key), orders.import_state(line), return_exceptions=True)
            assert added is None
            assert (await orders.show(key)).state["cents"] == (101 if outcome == "changed" else 2)

    run(steps)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["crash", "drain"])
def test_an_import_is_whole_and_can_be_repeated_when_its_owner_goes(fault):
    async def one(node, key):
        orders, ref = node.entities(Order, timeout_s=60), node.entity(Order, key).within(60)
        await ref.call(Order.add)
        line = await edited(orders, key, cents=5, anything=5)
        await barrier.wait()
        await asyncio.sleep(key / 500)
        try:
            outcome = await orders.import_state(line)
        except quorate.QuorateError as error:
            outcome = error.outcome
        await asyncio.sleep(30)
        found = (await ref.call(Order.read))[::2]
        assert found in {"changed": [[5, 5]], "no": [[1, None]], "unknown": [[5, 5], [1, None]]}[outcome]
        assert await orders.import_state(line) == ("unchanged" if found == [5, 5] else "changed")

    async def drain(node):
        await node.drain()

    async def main():
        async with Simulation(seed=1, nodes=2, store="sql", exports=[Order]) as sim:
            imports = [sim.start("n1", one(sim.node("n1"), key)) for key in range(30)]
            await barrier.wait()
            await sim.run_for(0.03)
            if fault == "crash":
                sim.crash("n2")
            else:
                await sim.start("n2", drain(sim.node("n2")))
            await asyncio.gather(*imports)

    barrier = asyncio.Barrier(31)
    simulate(main)


def test_a_refused_line_changes_nothing():
    async def steps(node):
        orders, ref = node.entities(Order), node.entity(Order, 1)
        await ref.call(Order.add)
        stale = await edited(orders, 1)
        await ref.call(Order.put, cents=2**60 + 1)
        good = await edited(orders, 1)
        for line, why in [
            (stale, "has changed since"),
            (await edited(orders, 1, cnets=1), "no field 'cnets'"),
            (await edited(orders, 1, items=[{"prise": 1}]), "'prise'., which Item lacks"),
            (await edited(orders, 1, rows={"1": {"size": 3}}), r"state.rows\[1\].size"),
            (await edited(orders, 1, rows={"x": {}}), "valid integer"),
            (await edited(orders, 1, cents="many"), "state.cents"),
            (await edited(orders, 1, cents=2**60), "rounded"),
            (await edited(orders, 1, secret=STARS), "masked"),
            (good | {"state": None}, "delete"),
            (good | {"version": 1}, "state_version 0"),
            (good | {"class": "plain"}, "class plain"),
            (good | {"omitted": 1}, "over 1 MiB"),
            (good | {"key": "2"}, "no such entity"),
            (stale | {"exact": 2}, "later release"),
            ({"key": "1", "state": {}, "version": 0, "omitted": 0}, "--exact"),
            (await edited(orders, 1, anything={"$decimal": 1.5}), "decimal"),
            (await edited(orders, 1, anything={"$decimal": "x"}), "decimal"),
            (await edited(orders, 1, anything={"$dceimal": "1"}), "dceimal"),
            (await edited(orders, 1, anything={"$tuple": [], "a": 1}), "tuple"),
            (await edited(orders, 1, anything={"$dict": [[1, 1], [1, 2]]}), "twice"),
            (await edited(orders, 1, seats={"7": 1}), "\"'7'\""),
            ({"key": "1", "state": {"cents": 1}, "version": 0}, "--overwrite"),
        ]:
            with pytest.raises(ValueError, match=why):
                await orders.import_state(line)
        assert (await edited(orders, 1), await orders.count()) == (good, 1)
        assert await orders.import_state(stale, overwrite=True) == "changed"

    run(steps)


def test_the_line_of_a_large_state_says_that_it_is_too_large():
    async def steps(node):
        orders = node.entities(Order)
        await node.entity(Order, 1).call(Order.put, anything=dict.fromkeys("abc", "x" * 400_000))
        line = await orders.export_state(1)
        assert line["lacks"] == "it is over 1 MiB"
        with pytest.raises(ValueError, match="over 1 MiB"):
            await orders.import_state(line)

    run(steps)


def test_an_import_mends_an_entity_that_does_not_start(caplog):
    async def steps(node):
        orders, ref = node.entities(Order), node.entity(Order, 1)
        await orders.import_state({"key": 1, "state": {"cents": -1}, "version": 0}, create=True)
        line = await edited(orders, 1, cents=1)
        with pytest.raises(quorate.QuorateError, match="does not start"):
            await ref.call(Order.add)
        assert "changed" in await asyncio.gather(
            ref.call(Order.read), orders.import_state(line), return_exceptions=True
        )
        assert await ref.call(Order.add) == 2

    run(steps)


@pytest.mark.parametrize("deleted", [False, True])
def test_an_unfinished_outbox_survives_an_import(deleted):
    async def steps(node):
        orders, ref = node.entities(Order), node.entity(Order, 1)
        await orders.import_state({"key": 2, "state": {"cents": -1}, "version": 0}, create=True)
        await ref.call(Order.add)
        await ref.call(Order.send, 2)
        line = await edited(orders, 1, cents=7)
        if deleted:
            await orders.delete(1)
            await asyncio.sleep(2)
            await orders.import_state(line, create=True, dry_run=True)
            assert await orders.show(1) is None
        assert await orders.import_state(line, create=True) == ("created" if deleted else "changed")
        await orders.import_state(await edited(orders, 2, cents=0))
        await asyncio.sleep(60)
        assert [(await orders.show(key)).state["cents"] for key in (1, 2)] == [7, 1]

    run(steps)


def test_an_older_state_has_to_survive_its_upgrade():
    async def steps(node):
        line, them = {"key": "a", "state": {"cents": 3}, "version": 0}, node.entities(Newer)
        for state, why in [({"cnets": 3}, "upgrade raised"), ({"cents": "x"}, "state.total")]:
            with pytest.raises(ValueError, match=why):
                await them.import_state(line | {"state": state}, create=True)
        await them.import_state(line, create=True)
        assert await node.entity(Newer, "a").call(Newer.read) == 3

    run(steps)


@pytest.mark.parametrize(("kind", "name"), [(Order, "anything"), (Plain, "value")])
def test_a_time_with_an_offset_and_a_zone_keeps_its_instant(kind, name):
    async def steps(node):
        them, line = node.entities(kind), {"key": 1, "version": 0}
        given = {"$local_datetime": ["2024-10-27T01:30:00Z", 0, "Europe/Berlin"]}
        await them.import_state(line | {"state": {name: given}}, create=True)
        stored = (await them.show(1)).state[name]
        assert (stored.isoformat(), stored.tzinfo.key) == ("2024-10-27T02:30:00+01:00", "Europe/Berlin")
        with pytest.raises(ValueError, match="both an offset and the zone"):
            await them.import_state(line | {"state": {name: {"$time": ["12:00Z", 0, "Europe/Berlin"]}}})

    run(steps)


@pytest.mark.parametrize(("tag", "depth"), [("a", 2000), ("$tuple", 200)])
def test_deep_nesting_is_refused_on_every_python(tag, depth):
    async def steps(node):
        value = None
        for _ in range(depth):
            value = {tag: [value]}
        with pytest.raises(ValueError, match="nested too deeply"):
            await node.entities(Order).import_state({"key": 1, "version": 0, "state": {"anything": value}})

    run(steps)


VALIDATED = []  # in this turn of the loop
Noted = Annotated[Any, pydantic.AfterValidator(lambda value: VALIDATED.append(value) or value)]


@dataclass
class Readings:
    rows: quorate.Table[int, list[Noted]]
    listed: list[Noted] = field(default_factory=list)
    named: dict[str, list[Noted]] = field(default_factory=dict)


class Meter(quorate.Durable[Readings], name="meter"):
    pass


async def planned(state, limit=1000, kind=Meter):
    VALIDATED.clear()
    text = json.dumps({"key": 1, "version": 0, "state": state})
    order = lines.Order(text, overwrite=False, create=True, dry_run=True)
    return (await lines.plan(order, kind, {}, Codec(elements_limit=limit), limit))[0]


@pytest.mark.parametrize("name", ["listed", "named", "rows"])
def test_a_value_past_the_limit_is_refused_before_the_model_sees_it(name):
    prices = [{"$decimal": "9.90"}] * 100
    with pytest.raises(ValueError, match=rf"state.{name}.* more than 1,000 parts"):
        asyncio.run(planned({name: prices if name == "listed" else {"1": prices}}))
    assert VALIDATED == []


def test_the_limit_counts_neither_other_rows_nor_the_marks_of_unset_fields():
    records = [{"$type": "", "a": 0, "$unset": {"a": 0}}] * 140
    rows = dict.fromkeys("123", [{"a": 0}] * 140)
    assert asyncio.run(planned({"listed": records, "named": rows, "rows": rows})) == "created"


def test_large_rows_do_not_share_a_turn_of_the_loop():
    async def main():
        rows = {str(key): ["x" * 20_000] for key in range(60)}
        task, counts = asyncio.create_task(planned({"rows": rows})), set()
        while not task.done():
            await asyncio.sleep(0)
            counts.add(len(VALIDATED))
            VALIDATED.clear()
        assert (task.result(), counts) == ("created", {0, 1})

    asyncio.run(main())


def test_a_long_list_that_the_model_makes_too_large_is_refused_by_its_beginning():
    @dataclass
    class Prices:
        listed: list[Decimal] = field(default_factory=list)

    class Shop(quorate.Durable[Prices], name="shop"):
        pass

    prices = ["9.90"] * 13_000 + ["1e99999"]  # encoding the last one would raise another error
    with pytest.raises(quorate.TooLarge, match="listed has more than"):
        asyncio.run(planned({"listed": prices}, ELEMENTS_LIMIT, Shop))


@pytest.mark.long
@pytest.mark.parametrize(
    ("states", "rows", "row_bytes", "fits"),
    [
        (None, 1, 1_100_000, False),
        (None, 400, 10_000, False),
        (None, 200, 10_000, True),
        ("voters", 200, 10_000, False),
        ("voters", 50, 10_000, True),
    ],
)
def test_a_dry_run_knows_the_limits_of_the_store(states, rows, row_bytes, fits):
    line = {"key": 1, "version": 0, "state": {f"part_{at}": "x" * row_bytes for at in range(rows)}}

    class Wide(quorate.Durable[make_dataclass("Parts", [(name, str, "") for name in line["state"]])]): ...

    async def outcome(entities, dry_run):
        try:
            return await entities.import_state(line, create=True, dry_run=dry_run)
        except ValueError as error:
            assert "over the limit" in str(error)
            return "refused"

    async def main():
        async with Simulation(nodes=1, exports=[Wide], start=False) as sim:
            sim.configure("n1", states=states)
            sim.restart("n1")
            await sim.up("n1")
            entities = sim.node("n1").entities(Wide)
            return [await sim.start("n1", outcome(entities, dry_run)) for dry_run in (True, False)]

    assert simulate(main) == ["created" if fits else "refused"] * 2
