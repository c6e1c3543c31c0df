"""What only looks like a rename takes nothing from another class, loop or type. What may be one never reads as empty."""

import asyncio
import functools
import inspect
from dataclasses import dataclass, field, make_dataclass
from typing import Annotated

import pydantic
import pytest

import quorate
from quorate.consensus import Put
from quorate.jepsen_like import NodeDied, Simulation, simulate

from . import stage

RUNS = []


class Services:
    def __init__(self, sim):
        self.sim = sim
        self.started = set()

    async def stop(self, node):
        self.started.remove(node)
        await self.sim.stop(node)

    async def deploy(self, node, *exports):
        if node in self.started:
            await self.stop(node)
            await self.sim.run_for(2)
        self.started.add(node)
        self.sim.configure(node, exports=exports, weight=len(exports))
        self.sim.restart(node)
        await self.sim.up(node)
        await self.sim.start(node, self.sim.node(node).ready(timeout_s=60))
        await self.sim.run_for(2)

    def add(self, node, kind, key, word, *, entity=False):
        async def call():
            own = self.sim.node(node)
            ref = own.entity(kind, key) if entity else await own.singleton(quorate.Name(kind, key))
            return await ref.within(20).call(kind.add, word)

        return self.sim.start(node, call())

    async def running(self):
        await self.sim.run_for(8)
        RUNS.clear()
        await self.sim.run_for(2)
        return set(RUNS)


def simulated(story):
    @functools.wraps(story)
    def test(**parameters):
        async def main():
            async with Simulation(
                seed=1, nodes=list("sab"), members=2, store=stage.STORE, start=False
            ) as sim:
                await (services := Services(sim)).deploy("s")
                await story(services, **parameters)

        simulate(main)

    test.__signature__ = inspect.Signature(list(inspect.signature(story).parameters.values())[1:])
    return test


@dataclass
class AppendsState:
    words: list[object] = field(default_factory=list)


class Appends(quorate.Durable[AppendsState]):
    def add(self, word):
        self.state.words = [*self.state.words, word]
        return self.state.words

    async def run(self):
        while isinstance(self.name, str):
            RUNS.append((self.name, self.__module__))
            await asyncio.sleep(1)


def class_at(path, base=Appends, name=None, **members):
    module, own = path.split(".")
    return type(own, (base,), {"__module__": module, **members}, name=name)


def loop(name, path):
    async def poll(own):
        while True:
            RUNS.append((own.name, poll.__module__))
            await asyncio.sleep(1)

    poll.__module__, poll.__qualname__ = path.split(".")
    return quorate.only_one(name)(poll)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("down", [False, True], ids=["running", "down"])
@simulated
async def test_a_clash_of_names_is_a_conflict_and_leaves_no_trace(services, down):
    ours, theirs = class_at("billing.Book"), class_at("mail.Book")
    await services.deploy("a", ours)
    await services.deploy("b", theirs)
    await services.add("a", ours, "main", 1)
    if down:
        await services.stop("a")
    with pytest.raises(quorate.SingletonConflict, match="formerly"):
        await services.add("b", theirs, "main", "mail")
    await services.deploy("a", ours)
    assert await services.add("a", ours, "main", 2) == [1, 2]
    assert await services.running() == {("main", "billing")}


class Remembers(quorate.Singleton):
    def take_over(self, words):
        self.words = words or []

    def hand_over(self):
        return self.words

    def add(self, word):
        self.words.append(word)
        return self.words


@pytest.mark.parametrize("base", [Appends, Remembers])
@pytest.mark.parametrize("cure", ["name", "formerly", "new"])
@simulated
async def test_a_class_that_may_be_renamed_is_refused_until_its_author_decides(services, base, cure):
    await services.deploy("a", old := class_at("app.Wallet", base))
    await services.add("a", old, 7, 1, entity=True)
    await services.deploy("a", class_at("app.Wallet", base, tax=1))
    for _ in range(2):
        with pytest.raises(NodeDied, match=r"name='app.Wallet' to .* name='app.Account'"):
            await services.deploy("b", class_at("app.Account", base))
        services.started.remove("b")
    await services.stop("a")
    exports, name = quorate.Exports(), {"name": "app.Wallet", "new": "app.Account"}.get(cure)
    new = exports.export(class_at("app.Account", base, name), formerly=["app.Wallet"] * (name is None))
    await services.deploy("b", exports)
    assert await services.add("b", new, 7, 2, entity=True) == ([2] if cure == "new" else [1, 2])


@pytest.mark.parametrize("why", ["named", "exported", "unused", "known"])
@simulated
async def test_a_new_class_starts_if_it_can_be_no_other_one(services, why):
    old, new = class_at("app.Wallet", name="app.Wallet" if why == "named" else None), class_at("app.Account")
    await services.deploy("a", old, *[new] * (why == "known"))
    if why != "unused":
        await services.add("a", old, 7, 1, entity=True)
    await services.deploy("a", new, *[old] * (why == "exported"))
    assert await services.add("a", new, 7, 2, entity=True) == [2]


@simulated
async def test_a_class_that_is_exported_late_is_refused_too(services):
    await services.deploy("a", old := class_at("app.Wallet"))
    await services.add("a", old, 7, 1, entity=True)
    await services.deploy("a", class_at("app.Rates", name="rates"))
    new = (node := services.sim.node("a")).export(class_at("app.Account"))
    with pytest.raises(quorate.DoesNotStart, match="new to the store"):
        await services.add("a", new, 7, 2, entity=True)
    with pytest.raises(NodeDied, match="new to the store"):
        await services.sim.start("a", node.ready())


def test_a_refused_node_that_stays_open_fails_its_calls_with_the_cause(tmp_path):
    async def main(old, new):
        async with quorate.Node(store=tmp_path / "q.db", exports=[old]) as node:
            await node.entity(old, 7).within(60).call(old.add, 1)
        async with quorate.Node(store=tmp_path / "q.db", exports=[new]) as node:
            all_new = node.entities(new)
            for asked in node.entity(new, 7).within(60).call(new.add, 1), all_new.count(), all_new.show(7):
                with pytest.raises(quorate.DoesNotStart, match="new to the store"):
                    await asked

    asyncio.run(main(class_at("app.Wallet"), class_at("app.Account")))


def test_a_refused_job_leaves_nothing_that_admits_it_at_the_next_start(tmp_path):
    async def main():
        async with quorate.Node(store=tmp_path / "q.db", exports=[job("app.send")]) as first:
            await first.ready()
            await first.registry.wait_for("app.send")
            for _ in range(2):
                async with quorate.Node(store=tmp_path / "q.db", exports=[job("mail.send")]) as node:
                    assert "would run twice" in str(await node.failed())
                    await node.store.txn([], [Put(b"later", b"")])  # than any write of its start

    asyncio.run(main())


def job(path, name=None):
    async def send():
        RUNS.append((name or path, send.__module__))

    send.__module__, send.__qualname__ = path.split(".")
    return quorate.every(1, name=name)(send)


@pytest.mark.long
@pytest.mark.parametrize("cure", ["app.send", "mail.send"])
@simulated
async def test_a_job_that_may_be_renamed_is_refused_until_its_author_decides(services, cure):
    await services.deploy("a", job("app.send"))
    with pytest.raises(NodeDied, match=r"name='app.send' to .* name='mail.send'"):
        await services.deploy("b", job("mail.send"))
    services.started.remove("b")
    await services.deploy("b", job("mail.send", cure))
    assert {name for name, _ in await services.running()} == {"app.send", cure}


@pytest.mark.long
@pytest.mark.parametrize("why", ["named", "named by its path", "exported", "removed", "known"])
@simulated
async def test_a_new_job_starts_if_it_can_be_no_other_one(services, why):
    old, new = job("app.send", {"named": "send", "named by its path": "app.send"}.get(why)), job("mail.send")
    await services.deploy("a", old, *[new] * (why == "known"))
    if why == "removed":
        await services.stop("a")
        await services.sim.start("s", services.sim.node("s").singletons.remove("app.send"))
    await services.deploy("a", new, *[old] * (why == "exported"))
    assert ("mail.send", "mail") in await services.running()


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("name", [None, "sync", "billing.ledger"])
@simulated
async def test_a_loop_never_takes_the_singleton_of_a_class(services, name, caplog):
    await services.deploy("a", ledger := class_at("billing.Ledger", name=name))
    await services.add("a", ledger, "sync", 1)
    await services.deploy("b", loop("sync", "mail.sync"))
    await services.stop("a")
    assert await services.running() == set()
    assert "'sync' does not run" in caplog.text


@simulated
async def test_a_loop_runs_only_under_its_own_name(services, caplog):
    await services.deploy("a", loop("pollr", "app.poll"))
    await services.deploy("a", loop("poller", "app.poll"))
    assert await services.running() == {("poller", "app")}
    assert "quorate remove" in caplog.text


@pytest.mark.long
@simulated
async def test_two_functions_that_keep_one_name_are_reported(services, caplog):
    await services.deploy("a", loop("cleanup", "billing.purge"))
    await services.deploy("b", loop("cleanup", "mail.expire"))
    for seconds, reports in (60, 0), (300, 1):
        await services.sim.run_for(seconds)
        assert sum("billing.purge" in one and "mail.expire" in one for one in caplog.messages) == reports


def book(types):
    """A class with state types such as "shop.Price:amount"."""
    kinds = []
    for path, name in (one.split(":") for one in types.split()):
        kinds.append(kind := make_dataclass("Any", [(name, int, field(default=0))], frozen=True))
        kind.__module__, kind.__qualname__ = path.split(".", 1)
    return class_at("shop.Book", Remembers, "book", state_types=kinds)


@pytest.mark.parametrize(
    ("versions", "followed"),
    [
        (["a.Price:amount", "b.Price:amount"], True),
        (["a.Price:amount", "a.Cost:amount"], False),
        (["a.Price:amount", "b.Price:cents"], False),
    ],
)
@simulated
async def test_a_stored_value_is_read_whole_or_refused(services, versions, followed):
    first, *later = map(book, versions)
    await services.deploy("a", first)
    await services.add("a", first, 7, first.state_types[0](5), entity=True)
    for kind in later:
        await services.deploy("a", kind)
    adding = services.add("a", kind, 7, 0, entity=True)
    if followed:
        assert await adding == [kind.state_types[0](5), 0]
    else:
        with pytest.raises(quorate.QuorateError, match="formerly"):
            await adding


@simulated
async def test_a_renamed_field_of_a_stored_value_is_refused_until_it_has_its_alias(services):
    def version(*fields):
        price = make_dataclass("Price", fields, module="shop")
        return class_at("shop.Book", Remembers, "book", state_types=[price]), price

    old, price = version(("amount", int, 0))
    await services.deploy("a", old)
    await services.add("a", old, 7, price(5), entity=True)
    await services.deploy("a", new := version(("cents", int, 0))[0])
    with pytest.raises(quorate.QuorateError, match=r"AliasChoices\(.{1,3}cents.{3,7}amount"):
        await services.add("a", new, 7, 0, entity=True)
    alias = pydantic.Field(validation_alias=pydantic.AliasChoices("cents", "amount"))
    new, price = version(("cents", Annotated[int, alias], 0))
    await services.deploy("a", new)
    assert await services.add("a", new, 7, 0, entity=True) == [price(5), 0]


@simulated
async def test_an_added_table_is_rolled_back_beside_an_empty_one_but_a_renamed_one_is_refused(services):
    def version(*tables):
        fields = [(name, quorate.Table[int, int], field(default_factory=quorate.Table)) for name in tables]

        class Book(quorate.Durable[make_dataclass("Pages", fields, module="shop")], name="book"):
            def add(self, table):
                getattr(self.state, table)[1] = 1

        return Book

    for tables in ["notes", "orders"], ["notes"], ["notes", "orders"]:
        await services.deploy("a", kind := version(*tables))
        await services.add("a", kind, 7, "orders" if "orders" in tables else "notes", entity=True)
    await services.deploy("a", kind := version("notes", "sales"))
    with pytest.raises(quorate.DoesNotStart, match="renamed 'orders' to 'sales'"):
        await services.add("a", kind, 7, "notes", entity=True)
