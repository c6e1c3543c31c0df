"""`quorate states views`, on real PostgreSQL."""

import asyncio
import io
import json
import math
import os
import random
import re
import shlex
import subprocess
import sys
from contextlib import asynccontextmanager, redirect_stdout
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from urllib.parse import quote
from uuid import UUID
from zoneinfo import ZoneInfo

import asyncpg
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from pydantic import AliasChoices, BaseModel, Field, PlainValidator, SecretStr, TypeAdapter, field_validator
from typing_extensions import TypedDict

import quorate
from quorate.cli import main as command
from quorate.cli.failures import DONE
from tests import servers
from tests.models import Nothing, store_by_name
from tests.support import run

from .test_entity_commands import running

pytestmark = pytest.mark.long

MANUAL = Path(__file__).parents[2] / "docs/data.md"
ODD = "a'\"; %s :b $$ $quorate$ \\ ! @ é"
BERLIN = ZoneInfo("Europe/Berlin")


class Status(Enum):
    OPEN = "open"
    PAID = "paid"


@dataclass
class Tree:
    label: str = ""
    below: list["Tree"] = field(default_factory=list)


class Everything(BaseModel):
    key: int = 7
    text: str | None = "default"
    ratio: float = 0.5
    flag: bool = True
    raw: bytes = b""
    price: Decimal = Decimal("1.10")
    at: datetime | None = None
    day: date | None = None
    hour: time | None = None
    span: timedelta | None = None
    id: UUID | None = None
    status: Status = Status.OPEN
    tree: Tree | None = None
    anything: Any = None
    counts: dict[int, int] = {1: 2}
    trees: quorate.Table[int, Tree]
    numbers: quorate.Table[str, int]


class Sample(quorate.Durable[Everything], name=ODD):
    def put(self, values: dict[str, Any]) -> None:
        self.state = Everything(**values)


class Buyer(BaseModel):
    id: int = 0
    token: SecretStr = SecretStr("hush")
    cents: str = Field("hush", repr=False)


class Placed(BaseModel):
    event_id: int = 0
    status: Status = Status.OPEN
    cents: int = Field(5, validation_alias=AliasChoices("cents", "amount"))
    buyer: Buyer = Buyer()
    deep: dict[str, list[tuple[int, Buyer | None]]] = {"a": [(1, Buyer())]}
    card: SecretStr = SecretStr("hush")
    guests: quorate.Table[str, Buyer]
    codes: quorate.Table[str, SecretStr]


class Order(quorate.Durable[Placed], name="order"):
    def place(self, cents: int) -> None:
        rows = {"guests": {"g": Buyer(id=3)}, "codes": {"c": "hush"}}
        self.state = Placed(event_id=1, status=Status.PAID, cents=cents, buyer=Buyer(id=cents), **rows)

    def leave(self) -> None:
        self.node.entity(Order, "absent").after_save(Order.fail)

    def fail(self) -> None:
        raise ConnectionError


class FormerOrder(quorate.Durable[Nothing], name="former"):
    state_types = (Status, Buyer)

    def put(self, values: dict[str, Any]) -> None:
        store_by_name(values)


class Bare(quorate.Durable): ...


class Changed(BaseModel):
    added: int = 1
    cents: int = Field(5, validation_alias=AliasChoices("cents", "amount"))


class Later(quorate.Durable[Changed], name="order"):
    state_version = 1


class Long(Order, name="é" * 40): ...


class Seat(BaseModel):
    cents: int = 0
    key: int = Field(default_factory=lambda: 1)


class Hall(BaseModel):
    seats: quorate.Table[str, Seat]
    best: list[Seat] = Field(default_factory=list)
    fee: int = Field(default_factory=lambda: 2)
    weight: int | float | None = Field(default_factory=lambda: 0)


class Show(quorate.Durable[Hall], name="former"):
    def look(self) -> None:
        list(self.state.seats.values())


class Upgraded(Show, name="former"):
    state_version = 1

    def upgrade(self, old) -> None:
        for seat in (*old.state["seats"].values(), *old.state["best"]):
            seat["cents"] = 100 * seat.pop("euros")


class Header(TypedDict):
    token: Annotated[str, Field(repr=False)]


class Pair(NamedTuple):
    token: str = Field(repr=False)


@dataclass
class Key:
    token: SecretStr


@dataclass
class Pin:
    token: str = field(repr=False)


def plainly(kind):
    return Annotated[kind, PlainValidator(lambda value: TypeAdapter(kind).validate_python(value))]


@dataclass
class Login:
    buyer: Buyer | None = None
    pid: quorate.Pid | None = None
    order: quorate.Ref[Order] | None = None
    password: str = Field(default="", repr=False)
    annotated: Annotated[str, Field(repr=False)] = ""
    header: Header | None = None
    pair: Pair | None = None
    plain_key: plainly(Key) | None = None
    plain_pin: plainly(Pin) | None = None
    mixed: tuple[Buyer, dict[str, plainly(Buyer)]] | None = None
    validated: Buyer | None = None

    @field_validator("validated", mode="plain")
    @classmethod
    def _validate(cls, value):
        return value and Buyer.model_validate(value)


class Account(quorate.Durable[Login], name="account"): ...


RENAMED = quorate.Exports()
RENAMED.export(Order, formerly=["former"])


@pytest.fixture(scope="module")
def server():
    with servers.folder() as folder:
        options = "--no-sync", "--auth=trust", "--username=test", "--locale=C", "--encoding=UTF8"
        servers.run_postgres_program("initdb", *options, folder / "data")
        with servers.postgres(folder, folder / "data") as address:
            yield address


@pytest.fixture(autouse=True)
def _own_home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))


def printed(*arguments):
    with redirect_stdout(io.StringIO()) as out:
        assert command(list(arguments)) == DONE
    return out.getvalue()


def views(schema, *names):
    return printed("states", "views", "--schema", schema, *(f"{__name__}:{one}" for one in names))


def quoted(name):
    return '"' + name.replace('"', '""') + '"'


@asynccontextmanager
async def cluster(server, schema, *exports):
    async with running(f"{server}&schema={quote(schema)}", exports=exports) as node:
        database = await asyncpg.connect(server)
        try:
            await database.set_type_codec(
                "jsonb", encoder=json.dumps, decoder=json.loads, schema="pg_catalog"
            )
            yield node, database
        finally:
            await database.close()


async def rows(database, query, *arguments):
    return [tuple(row) for row in await database.fetch(query, *arguments)]


async def place(node, *amounts):
    for cents in amounts:
        await node.entity(Order, f"o{cents}").within(60).call(Order.place, cents)


def comparable(value):
    match value:
        case str():
            return value.replace("\0", "\ufffd")
        case Enum():
            return value.value
        case float() | Decimal() if math.isnan(value):
            return "NaN"
        case datetime():
            return value.astimezone(UTC) if value.tzinfo else value.replace(tzinfo=UTC)
        case list() | tuple():
            return list(map(comparable, value))
        case dict():
            return {comparable(str(key)): comparable(one) for key, one in value.items()}
    return value


NAMES = st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=20)
PLAIN_KEYS = NAMES | st.integers(-(2**63), 2**63 - 1)
TREES = st.recursive(
    st.just({"label": "", "below": []}),
    lambda inner: st.fixed_dictionaries({"label": st.text(), "below": st.lists(inner, max_size=3)}),
    max_leaves=4,
)
STATES = st.fixed_dictionaries(
    {"flag": st.just(False)},
    optional={
        "key": st.integers(),
        "text": st.none() | st.text(),
        "ratio": st.floats(),
        "raw": st.binary(),
        "price": st.decimals(allow_nan=False, allow_infinity=False),
        "at": st.datetimes(
            datetime(1980, 1, 1), datetime(2100, 1, 1), timezones=st.sampled_from([None, UTC, BERLIN])
        ),
        "day": st.dates(),
        "hour": st.times(),
        "span": st.timedeltas(),
        "id": st.uuids(),
        "status": st.sampled_from(["open", "paid"]),
        "tree": TREES,
        "anything": st.recursive(
            st.none() | st.booleans() | st.integers() | st.text(),
            lambda inner: st.lists(inner) | st.tuples(inner, inner) | st.dictionaries(NAMES, inner),
            max_leaves=8,
        ),
        "counts": st.dictionaries(st.integers(), st.integers()),
        "trees": st.dictionaries(st.integers(), TREES, max_size=3),
        "numbers": st.dictionaries(NAMES, st.integers()),
    },
)


def test_the_views_equal_generated_states(server):
    home, script = quoted(ODD), views(ODD, "Sample")
    assert not re.search(r"[%\\]|(?<!:):\w", script)

    async def compare(key, values):
        await node.entity(Sample, key).within(60).call(Sample.put, values)
        kind = {str: "text", int: "bigint", UUID: "uuid", tuple: "jsonb"}[type(key)]
        where = f"WHERE key_hash = {home}.quorate_hash($1::{kind})"
        [found] = map(dict, await database.fetch(f"SELECT * FROM {home}.{home} {where}", key))
        assert found["key"] == (json.dumps(key, ensure_ascii=False) if kind == "jsonb" else str(key))
        trees = await rows(
            database, f"SELECT row_key, label, below FROM {home}.{quoted(ODD + '.trees')} {where}", key
        )
        numbers = await rows(
            database, f"SELECT row_key, value FROM {home}.{quoted(ODD + '.numbers')} {where}", key
        )
        found["trees"] = {int(one): {"label": label, "below": below} for one, label, below in trees}
        found |= {"key": found["key_"], "numbers": dict(numbers)}
        wanted = {name: one.default for name, one in Everything.model_fields.items()}
        wanted |= {"trees": {}, "numbers": {}} | values
        assert comparable({name: found[name] for name in wanted}) == comparable(wanted)
        await node.entities(Sample, timeout_s=60).delete(key)

    @settings(max_examples=25, deadline=None, suppress_health_check=list(HealthCheck))
    @given(PLAIN_KEYS | st.uuids() | st.lists(PLAIN_KEYS, max_size=4).map(tuple), STATES)
    @example(-33, {"key": -(10**400), "text": "a\0b", "ratio": math.nan, "raw": bytes(70_000)})
    @example(255, {"ratio": 5e-324, "at": datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN), "counts": {}})
    @example(256, {"ratio": -math.inf, "at": datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)})
    @example(("a" * 300, (1,), *range(16)), {"text": "é" * 70_000, "anything": list(range(5000))})
    def check(key, values):
        asyncio.run_coroutine_threadsafe(compare(key, values), loop).result()

    async def main():
        nonlocal node, database, loop
        loop = asyncio.get_running_loop()
        async with cluster(server, ODD, Sample) as (node, database):
            await database.fetch(script)  # which takes only one statement
            await asyncio.to_thread(check)

    node = database = loop = None
    run(main())


def test_a_role_with_one_view_gets_no_secret_and_no_other_class_and_cannot_write(server):
    async def main():
        async with cluster(server, "s", Order, Long) as (node, database):
            await place(node, 10)
            await node.entity(Long, "hush").within(60).call(Long.place, 1)
            await database.execute(script := views("s", "Order", "Long"))
            assert "hush" not in script
            assert b"hush".hex() not in script
            assert await database.fetchval("SELECT count(*) FROM pg_views WHERE schemaname = 's'") == 4
            assert [row[2:] for row in await rows(database, 'TABLE s."order.guests"')] == [(0, "g", 3)]
            for view in ("order", "order.guests"):
                with pytest.raises(asyncpg.ObjectNotInPrerequisiteStateError):
                    await database.execute(f'DELETE FROM s."{view}"')
            await database.execute("""
                CREATE ROLE reader; GRANT USAGE ON SCHEMA s TO reader; GRANT SELECT ON s.order TO reader;
                CREATE SCHEMA own AUTHORIZATION reader; SET ROLE reader; SET search_path = own, pg_catalog;
                CREATE FUNCTION get_byte(bytea, int) RETURNS int LANGUAGE sql AS 'SELECT 0';
                CREATE FUNCTION sees(text) RETURNS bool LANGUAGE plpgsql COST 0.001 AS $$ BEGIN ASSERT $1 = 'o10'; RETURN true; END $$
            """)
            [row] = await rows(database, "SELECT * FROM s.order WHERE sees(key)")
            assert row[2:] == (0, 1, "paid", 10, {"id": 10}, {"a": [[1, {"id": 0}]]})
            for other in ("quorate_parts", "order.guests"):
                with pytest.raises(asyncpg.InsufficientPrivilegeError):
                    await database.execute(f'TABLE s."{other}"')

            await database.execute(
                "RESET ROLE; RESET search_path; CREATE VIEW own.mine AS SELECT cents FROM s.order"
            )
            await database.execute(script)
            with pytest.raises(asyncpg.DependentObjectsStillExistError):
                await database.execute(views("s", "Later"))
            await database.execute(f"DROP VIEW own.mine; {views('s', 'Later')} SET ROLE reader")
            assert await rows(database, "SELECT state_version, added, cents FROM s.order") == [(0, None, 10)]
            assert await database.fetchval("""SELECT to_regclass('s."order.guests"')""") is None

    run(main())


def test_no_form_of_a_secret_becomes_a_column():
    columns = re.findall(r'AS "(\w+)"', views("s", "Account"))
    assert columns == ["key", "key_hash", "state_version", "buyer", "pid", "order"]


def test_default_privileges_give_no_view_a_reader(server):
    async def main():
        async with cluster(server, "g", Order) as (_, database):
            await database.execute("""
                CREATE ROLE anon; CREATE ROLE clerk; ALTER DEFAULT PRIVILEGES IN SCHEMA g GRANT ALL ON TABLES TO anon, PUBLIC
            """)
            readers = "SELECT one FROM unnest('{anon,clerk}'::text[]) AS one WHERE has_any_column_privilege(one, 'g.order', 'SELECT')"
            await database.execute(views("g", "Order"))
            assert await rows(database, readers) == []
            await database.execute("GRANT SELECT (cents) ON g.order TO clerk")
            for kind in ("Order", "Later"):
                await database.execute(views("g", kind))
                assert await rows(database, readers) == [("clerk",)]

    run(main())


def test_a_view_keeps_security_invoker(server):
    async def main():
        async with cluster(server, "i", Order) as (_, database):
            if database.get_server_version().major < 15:
                pytest.skip("security_invoker needs PostgreSQL 15")
            await database.execute(f"{views('i', 'Order')} ALTER VIEW i.order SET (security_invoker)")
            for kind in ("Order", "Later"):
                await database.execute(views("i", kind))
                options = await database.fetchval(
                    "SELECT reloptions FROM pg_class WHERE oid = to_regclass('i.order')"
                )
                assert options == ["security_barrier=true", "security_invoker=true"]

    run(main())


@pytest.mark.parametrize(("name", "schema"), [("beside", "public"), ("odd", ODD), ("separate", "billing")])
def test_views_from_the_migration_of_a_new_database_show_later_states(server, tmp_path, caplog, name, schema):
    servers.run_postgres_program("psql", "-d", server, "-c", f"CREATE DATABASE {name}")
    address = server.replace("/postgres?", f"/{name}?")
    url, query = f"{address}&schema={quote(schema)}", f"SELECT cents FROM {quoted(schema)}.order"
    store, states = (f"sqlite://{tmp_path}/log.db", url) if name == "separate" else (url, None)

    async def main():
        database = await asyncpg.connect(address)
        async with database.transaction():
            await database.execute(views(schema, "Later") + views(schema, "Order"))
            assert await database.fetchval("SHOW search_path") == '"$user", public'
        assert await rows(database, query) == []
        async with running(store, states=states, exports=[Order]) as node:
            await place(node, 7)
        async with running(url, exports=[Order]):
            assert ("older than this new cluster" in caplog.text) == (name == "separate")
        assert await rows(database, query) == [(7,)]
        await database.close()

    run(main())


def test_old_and_odd_states_fail_no_query(server):
    states = {
        "a": {"amount": 1, "status": Status.PAID, "buyer": Buyer(id=2), "guests": {"g": {"gone": "hush"}}},
        "b": {"cents": "many", "status": {"token": "hush"}, "guests": [1]},
        "c\0": {"event_id": 1},
    }

    async def main():
        async with cluster(server, "o", FormerOrder) as (node, database):
            for key, values in states.items():
                await node.entity(FormerOrder, key).within(60).call(FormerOrder.put, values)
            await database.execute("UPDATE o.quorate_parts SET value = '\\xdc01' WHERE part = 'event_id'")
            await database.execute(views("o", "RENAMED"))
            assert await rows(
                database, "SELECT key, event_id, cents, status, buyer FROM o.order ORDER BY 1"
            ) == [
                ("a", 0, 1, "paid", {"id": 2}),
                ("b", 0, None, None, {"id": 0}),
                ("c\ufffd", None, 5, "open", {"id": 0}),
            ]
            assert await rows(database, 'SELECT key, row_key, id FROM o."order.guests"') == [("a", "g", 0)]
            with pytest.raises(asyncpg.RaiseError, match="--schema"):
                await database.execute(views("public", "Order"))

    run(main())


@pytest.mark.parametrize("partitioned", [False, True, 64])
def test_a_singleton_has_its_own_view_and_a_deleted_entity_no_row(server, monkeypatch, partitioned):
    monkeypatch.setattr(Order, "partitioned", partitioned)
    schema = f"d{partitioned:d}"

    async def main():
        async with cluster(server, schema, Order) as (node, database):
            await place(node, 1, 2)
            await (await node.singleton(quorate.Name(Order, "main"))).within(60).call(Order.place, 3)
            await node.entity(Order, "o2").within(60).call(Order.leave)
            await node.entities(Order, timeout_s=60).delete("o2")
            await database.execute(views(schema, "Order", "Order=main"))
            # The view of a class shows all its partitions, also those of singletons.
            keys = await rows(database, f"SELECT key FROM {schema}.order ORDER BY key")
            assert keys == [*[("main",)] * bool(partitioned), ("o1",)]
            assert await rows(database, f'SELECT key, cents FROM {schema}."order/main"') == [("main", 3)]

    run(main())


async def store_old_shows(server, schema, seat):
    async with cluster(server, schema, FormerOrder) as (node, _):
        for key, weight in {"a": 1, "b": 1.5}.items():
            state = {"seats": {"A1": seat}, "best": [seat], "weight": weight}
            await node.entity(FormerOrder, key).within(60).call(FormerOrder.put, state)


def test_another_version_gets_no_default_at_any_depth(server):
    async def main():
        await store_old_shows(server, "v", {"euros": 5})
        async with cluster(server, "v", Upgraded) as (node, database):
            await node.entity(Upgraded, "a").within(60).call(Upgraded.look)
            await database.execute(views("v", "Upgraded"))
            for source in ("best -> 0 -> 'cents' FROM v.former", 'cents FROM v."former.seats"'):
                found = await rows(database, f"SELECT state_version, {source} ORDER BY key")
                assert found == [(1, 500), (0, None)]

    run(main())


def test_a_union_of_numbers_has_a_sum_and_a_notice_names_what_a_factory_would_supply(server):
    async def main():
        await store_old_shows(server, "f", {"cents": 5})
        async with cluster(server, "f", Show) as (node, database):
            notices = []
            database.add_log_listener(lambda _, notice: notices.append(notice.message.split()[0]))
            await database.execute(views("f", "Show"))
            assert await rows(database, "SELECT sum(weight), sum(fee) FROM f.former") == [(2.5, None)]
            assert notices == ["former.fee", "former.seats.key_"]
            for key in "ab":
                await node.entity(Show, key).within(60).call(Show.look)
            assert await rows(database, "SELECT sum(fee) FROM f.former") == [(4,)]
            assert await rows(database, 'SELECT sum(key_) FROM f."former.seats"') == [(2,)]

    run(main())


def test_a_move_works_with_views(server):
    async def main():
        async with cluster(server, "r", Order) as (node, database):
            await place(node, 1)
            await database.execute(views("r", "Order"))
            await asyncio.to_thread(
                printed, "states", "move", f"{server}&schema=moved", "--store", f"{server}&schema=r"
            )
            await database.execute(views("moved", "Order"))
            assert await rows(database, "SELECT cents FROM moved.order") == [(1,)]
            assert await rows(database, "SELECT cents FROM r.order") == []

    run(main())


def test_the_restore_of_the_manual_works_with_and_without_views(server, tmp_path):
    url, page = server.replace("/postgres?", "/app?"), MANUAL.with_name("stores.md").read_text()
    dump, *restore = re.findall(r"(?m)^    (.*--dbname app .*)", page)
    programs = [Path(sys.executable).parent, Path(servers.program("pg_restore")).parent, *os.get_exec_path()]

    def shell(folder, *lines):
        (tmp_path / folder).mkdir(exist_ok=True)
        script = "\n".join(lines).replace("--dbname app", f"--dbname {shlex.quote(url)}")
        environment = os.environ | {"PATH": os.pathsep.join(map(str, programs))}
        subprocess.run(
            ["bash", "-eo", "pipefail", "-c", script], cwd=tmp_path / folder, env=environment, check=True
        )

    def psql(statement, database=url):
        servers.run_postgres_program("psql", "-d", database, "-c", statement)

    async def fill():
        async with cluster(url, "billing", Order) as (node, _):
            await place(node, 1)

    psql("CREATE DATABASE app", server)
    run(fill())
    shell("without", dump)
    psql(views("billing", "Order"))
    psql(*_queries("CREATE INDEX"))
    shell("with", dump)
    psql("DELETE FROM billing.quorate_parts")
    shell("without", *restore)
    psql(views("billing", "Order"))
    psql(is_restored := "DO $$ BEGIN ASSERT (SELECT cents FROM billing.order) = 1; END $$")
    for loss in ("DROP SCHEMA billing CASCADE", "DELETE FROM billing.quorate_parts"):
        psql(loss)
        shell("with", *restore)
        psql(is_restored)


def _queries(source):
    text = MANUAL.read_text() + MANUAL.with_name("rules-objects.md").read_text()
    blocks = re.findall(r"```sql\n(.*?)```", text, re.DOTALL)
    return next(one for one in blocks if source in one).split(";")[:-1]


def test_the_queries_of_the_manual_run_and_a_key_uses_an_index(server):
    async def main():
        async with cluster(server, "billing", Order) as (node, database):
            await place(node, 7, 17)
            await database.execute(views("billing", "Order"))
            queries = _queries("FROM billing.order")
            assert [await rows(database, one) for one in queries] == [[(1, 24)], [("o7",)], [(17,)]]
            await database.execute("""
                INSERT INTO billing.quorate_parts SELECT ('p' || to_char(mod(n, 1024), 'fm0000') || 'order')::bytea, ('s' || n)::bytea, 'cents', 'a'
                FROM generate_series(1, 20000) AS n; ANALYZE billing.quorate_parts
            """)
            assert re.search(r"Index Cond[^\n]*sha256\(\w*\.?key\) =", await plan(queries[-1], database))
            await database.execute(*_queries("CREATE INDEX"))
            assert "quorate_by_key" in await plan("SELECT * FROM billing.order WHERE key = 'o7'", database)
            key = random.Random(1).randbytes(1500).hex()  # too long for a B-tree
            await node.entity(Order, key).within(60).call(Order.place, 3)
            assert await rows(database, "SELECT cents FROM billing.order WHERE key = $1", key) == [(3,)]

    async def plan(query, database):
        return "\n".join(line for (line,) in await rows(database, f"EXPLAIN {query}"))

    run(main())


def test_duckdb_runs_the_same_queries_on_an_export(tmp_path, monkeypatch):
    duckdb, url = pytest.importorskip("duckdb"), f"sqlite://{tmp_path}/q.db"

    async def main():
        async with running(url, exports=[Order]) as node:
            await place(node, 7, 17)
            return await asyncio.to_thread(printed, "entities", "order", "--export", "--store", url)

    monkeypatch.chdir(tmp_path)
    Path("orders.jsonl").write_text(run(main()).replace('"amount"', '"cents"'))  # it has the stored names
    with duckdb.connect() as database:
        found = [database.execute(one).fetchall() for one in _queries("read_json")]
    assert found[1:] == [[(1, 24)], [("o7",)], [(17,)]]


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("arguments", "cure"),
    [([], "either classes"), (["order"], "module:Class"), ([f"{__name__}:Bare"], "Durable[Model]")],
)
def test_a_mistake_prints_its_cure_and_no_sql(arguments, cure, capsys):
    assert command(["states", "views", *arguments]) != DONE
    out, err = capsys.readouterr()
    assert (out, cure in err) == ("", True)
