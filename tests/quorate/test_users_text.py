"""Users' names, keys and errors stay text in the commands, and names are taken as they are listed."""

import asyncio
import io
import json
import re
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import date

import pytest
from prometheus_client import CollectorRegistry
from rich.table import Table
from rich.text import Text

import quorate
from quorate import Name, Singleton, TooLarge
from quorate.cli import main as command
from quorate.cli import output
from quorate.cli.failures import DONE, FAILED
from quorate.cli.json_text import json_text
from quorate.metrics import NodeCollector
from quorate.operations.typed_names import name_meant
from tests.support import run

from .node_in_thread import COOKIE, free_port

HOSTILE = "x\x1b[2J\x1b]0;title\x07[/] :id:\x9b\u202e\n"
CART = ("cart", 17)


class Box(Singleton[None], name="shop.Box"):
    def ping(self):
        pass

    @quorate.every(3600)
    async def sweep(self):
        pass


@dataclass
class LedgerState:
    posted: bool = False


class Ledger(quorate.Durable[LedgerState], name="shop.Ledger"):
    async def post(self):
        self.state.posted = True


def strict(text):
    def refuse(word):
        raise AssertionError(f"{word} is not JSON")

    found = json.loads(text, parse_constant=refuse)
    json.dumps(found, ensure_ascii=False).encode()  # raises for a lone surrogate
    return found


@pytest.fixture
def cluster(capsys, monkeypatch):
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)

    @asynccontextmanager
    async def cluster(*names, **options):
        async def typed(*arguments, code=DONE):
            found = await asyncio.to_thread(command, [*arguments, "--node", node.name])
            printed = "".join(capsys.readouterr())
            assert found == code, printed
            assert printed.replace("\n", "").isprintable()
            return printed

        address = f"a@127.0.0.1:{await free_port()}"
        if options:
            options["voters"] = [address]
        async with quorate.Node(
            address, cookie=COOKIE, exports=[Box, Ledger], tune_gc=False, **options or {"store": "memory"}
        ) as node:
            for name in names:
                await (await node.singleton(Name(Box, name))).call(Box.ping)
            yield node, typed

    return cluster


def first_column(table):
    return [re.split("  +", line)[0] for line in table.splitlines()[1:]]


def paused(node):
    return [one.name for one in node.singletons.status() if one.paused]


@pytest.mark.long
def test_each_command_takes_a_name_as_it_is_listed(cluster):
    names = [18, CART, b"\xff", date(2030, 1, 2), "19", HOSTILE]

    async def main():
        async with cluster(*names) as (node, typed):
            listed = first_column(await typed("singletons"))
            assert {*listed} == {
                "18",
                "('cart', 17)",
                r"b'\xff'",
                "datetime.date(2030, 1, 2)",
                "'19'",
                repr(HOSTILE),
            }
            assert {*first_column(await typed("names"))} == {*first_column(await typed("jobs"))} == {*listed}
            assert repr(HOSTILE) in await typed("status")
            for text in listed:
                assert strict(await typed("whereis", text, "--json"))["listed"] == text
                assert "Box" in await typed("process", text)
                assert f"{text} sweep is paused" in await typed("jobs", "pause", text)
            assert "18 exists" in await typed("ensure", "18", "shop.Box")
            await typed("move", "18", node.name)
            assert node.singletons.status_of(18).pin == node.name
            for text in ("18", "19", repr(HOSTILE)):
                await typed("pause", text)
            assert {*paused(node)} == {18, "19", HOSTILE}
            await typed("resume", HOSTILE)
            await typed("remove", "('cart', 17)", "--yes")
            assert {*paused(node)} == {18, "19"}
            assert {one.name for one in node.singletons.status()} == {*names} - {CART}
            assert "'20' exists" in await typed("ensure", "20", "shop.Box")

    run(main())


def test_a_text_that_fits_two_names_is_refused_with_a_spelling_for_each(cluster):
    async def main():
        async with cluster(18, "18") as (node, typed):
            for words in (["pause"], ["remove", "--yes"], ["whereis"], ["process"], ["jobs", "pause"]):
                assert "Write (18) or ('18')" in await typed(*words, "18", code=FAILED)
            await typed("pause", "(18)")
            assert paused(node) == [18]
            await typed("resume", "(18)")
            await typed("pause", "'18'")
            assert paused(node) == ["18"]

    run(main())


@pytest.mark.parametrize(
    ("typed", "existing", "meant"),
    [
        ("18", [], "18"),
        ("True", [], "True"),
        ("(18)", [], 18),
        ("('cart', 17)", [CART], CART),
        ("(('cart', 17))", [], CART),
        ("('cart', 17)", [], "('cart', 17)"),
        ('{"tenant":1}', [], '{"tenant":1}'),
        ('["eu"]', [], '["eu"]'),
        ("'eu'", [], "'eu'"),
        ("(draft)", [], "(draft)"),
        ("('cart', 17)", ["('cart', 17)"], "('cart', 17)"),
        ("[draft]", [], "[draft]"),
        (r"a\nb\x1b", ["a\nb\x1b"], "a\nb\x1b"),
        (r"C:\new", [r"C:\new"], r"C:\new"),
        (r"C:\new", [], r"C:\new"),
        ("\\", [], "\\"),
        ("\udcff", [], "\udcff"),
    ],
)
def test_the_name_that_exists_is_meant(typed, existing, meant):
    async def exists(name):
        return name in existing

    assert run(name_meant(typed, exists)) == meant


def test_metadata_is_valid_json(cluster):
    async def main():
        async with cluster() as (node, typed):
            metadata = [float("nan"), {1: "a", "1": "b"}]
            await node.registry.register("p", await node.start(quorate.GenServer), metadata=metadata)
            assert strict(await typed("names", "--json"))[0]["metadata"] == ["nan", [[1, "a"], ["1", "b"]]]

    run(main())


@pytest.mark.parametrize(
    ("value", "read"),
    [
        ([float("nan"), float("inf"), -float("inf"), 1.5], ["nan", "inf", "-inf", 1.5]),
        ({(1, 2): 1, b"k": 2, None: 3, float("inf"): 4}, {"[1, 2]": 1, "k": 2, "null": 3, "inf": 4}),
        ({1: "a", "1": "b"}, [[1, "a"], ["1", "b"]]),
        ({"\udcff": "é\ud800"}, {r"\udcff": r"é\ud800"}),
        ([b"\xff", HOSTILE, True], [r"\xff", HOSTILE, True]),
    ],
)
def test_any_value_becomes_strict_json(value, read):
    assert strict(json_text(value)) == read


def test_the_console_interprets_nothing():
    console, table = output.PlainConsole(file=(file := io.StringIO()), width=200), Table.grid(expand=True)
    table.add_row(Text("a\x1b[2J"), "[red]:smile:")
    console.print("user:id:7 [/] \x9b2J", table)
    assert file.getvalue().split() == ["user:id:7", "[/]", r"\x9b2J", r"a\x1b[2J", "[red]:smile:"]


@pytest.mark.parametrize("terminal", [False, True])
def test_a_cell_stays_on_its_line(terminal, capsys, monkeypatch):
    monkeypatch.setattr("sys.stdout.isatty", lambda: terminal)
    output.print_rows(["name"], [["a\nb\x1b]0;title\x07"]])
    output.print_facts([("tags", {"a\nb": "\x1b]0;title\x07"})])
    lines = capsys.readouterr().out.splitlines()
    assert r"a\nb\x1b]0;title\x07" in lines[1]
    assert r"a\nb = \x1b]0;title\x07" in lines[2]


def test_no_two_names_share_a_series(cluster):
    async def main():
        async with cluster(CART, "('cart', 17)", 18, "18") as (node, _):
            collector = NodeCollector(node, CollectorRegistry(), per_singleton=True)
            families = {one.name: one for one in await asyncio.to_thread(collector.collect)}
            labels = [one.labels["name"] for one in families["quorate_singleton_fence"].samples]
            assert sorted(labels) == ["\"('cart', 17)\"", "'18'", "('cart', 17)", "18"]

    run(main())


def test_a_limit_is_true_and_its_error_has_the_size_of_the_users_own_thing(cluster):
    async def main():
        async with cluster("n" * 4092) as (node, _):
            with pytest.raises(TooLarge, match=r"the name 'nnn.* has 4,096 bytes, over the limit of 4,092;"):
                await node.singleton(Name(Box, "n" * 4096))

            limit = 4086 - len("shop.Ledger")
            node.entity(Ledger, "n" * limit)
            with pytest.raises(TooLarge, match=f"has 4,090 bytes, over the limit of {limit:,} for an entity"):
                node.entity(Ledger, "n" * 4090)
            await node.entity(Ledger, "n" * (limit - 4)).call(Ledger.post)
            with pytest.raises(quorate.QuorateError, match=f"over the limit of {limit - 4:,} for a state"):
                await node.entity(Ledger, "n" * limit).call(Ledger.post)

            await (await node.singleton(Name(Ledger, "d" * 4087))).call(Ledger.post)
            with pytest.raises(
                quorate.QuorateError, match="has 4,092 bytes, over the limit of 4,087 for a state"
            ):
                await (await node.singleton(Name(Ledger, "d" * 4092))).call(Ledger.post)

            process = await node.start(quorate.GenServer)
            with pytest.raises(TooLarge, match=r"metadata of 2,097,1\d\d bytes is over the limit") as raised:
                await node.registry.register("p", process, metadata=bytes(2 << 20))
            header_bytes = raised.value.size_bytes - (2 << 20)
            await node.registry.register(
                "p", process, metadata=bytes(raised.value.limit_bytes - header_bytes)
            )

    run(main())


def test_a_name_that_is_too_long_for_the_voters_is_called_so(cluster, tmp_path):
    async def main():
        async with cluster(states="voters", data_dir=tmp_path, preset="local") as (node, _):
            await (await node.singleton(Name(Ledger, "d" * 4081))).call(Ledger.post)
            with pytest.raises(
                quorate.QuorateError, match="has 4,092 bytes, over the limit of 4,081 for a state"
            ):
                await (await node.singleton(Name(Ledger, "d" * 4092))).call(Ledger.post)

    run(main())


@pytest.mark.parametrize(
    ("typed", "meant"), [("('cart', 17)", CART), ('("cart",17)', '("cart",17)'), ("(18)", 18)]
)
def test_ensure_means_a_value_only_as_it_is_listed_or_in_parentheses(typed, meant):
    async def exists(name):
        return name == CART

    assert run(name_meant(typed, exists, creating=True)) == meant
