"""What only looks like a rename takes nothing from another class, loop or type."""

import asyncio
import functools
import inspect
from dataclasses import field, make_dataclass

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate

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


class Appends(quorate.Durable):
    def add(self, word):
        self.state["words"] = [*self.state.get("words", []), word]
        return self.state["words"]

    async def run(self):
        while isinstance(self.name, str):
            RUNS.append((self.name, self.__module__))
            await asyncio.sleep(1)


class Prepends(Appends):
    def add(self, word):
        self.state["words"] = [word, *self.state.get("words", [])]
        return self.state["words"]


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
@pytest.mark.parametrize("difference", ["code", "constant", "name", "program", "entities"])
@simulated
async def test_a_clash_of_names_is_a_conflict_and_leaves_no_trace(services, difference, down):
    ours = class_at("billing.Book", name="books.Book" if difference == "name" else None, tax=False)
    theirs = class_at(
        "mail.Book", Prepends if difference == "code" else Appends, tax=difference == "constant"
    )
    program = [ours, class_at("billing.Rates", Prepends)] if difference == "program" else [ours]
    await services.deploy("a", *program)
    await services.deploy("b", theirs)
    await services.add("a", ours, "main", 1)
    if difference == "entities":
        await services.add("a", ours, 7, 1, entity=True)
        await services.add("b", theirs, 7, 1, entity=True)
    if down:
        await services.stop("a")
    with pytest.raises(quorate.SingletonConflict, match="formerly"):
        await services.add("b", theirs, "main", "mail")
    await services.deploy("a", *program)
    assert await services.add("a", ours, "main", 2) == [1, 2]
    assert await services.running() == {("main", "billing")}


@simulated
async def test_two_services_keep_their_copies_of_a_class(services):
    ours, theirs = class_at("billing.Book"), class_at("mail.Book")
    await services.deploy("a", ours)
    await services.add("a", ours, "invoices", 1)
    await services.deploy("b", theirs)
    await services.add("b", theirs, "invoices", "by mistake")
    await services.deploy("b", theirs)
    await services.add("b", theirs, "letters", 1)
    await services.stop("a")
    assert await services.running() == {("letters", "mail")}


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("rolling", [False, True])
@pytest.mark.parametrize("partitioned", [False, True])
@simulated
async def test_a_moved_class_runs_on_without_a_request(services, rolling, partitioned):
    await services.deploy("a", class_at("app.Feed", Prepends))  # its code has changed since
    await services.deploy("a", old := class_at("app.Feed", partitioned=partitioned))
    await services.add("a", old, "feed", 1)
    await services.deploy("b" if rolling else "a", class_at("feeds.Feed", partitioned=partitioned))
    if rolling:
        await services.stop("a")
    assert await services.running() == {("feed", "feeds")}


class Remembers(quorate.Singleton):
    def take_over(self, words):
        self.words = words or []

    def hand_over(self):
        return self.words

    def add(self, word):
        self.words.append(word)
        return self.words


@simulated
async def test_a_rolling_rename_keeps_a_state_that_is_only_in_memory(services):
    await services.deploy("a", old := class_at("app.Old", Remembers))
    await services.add("a", old, "main", 1)
    await services.deploy("b", new := class_at("app.New", Remembers))
    await services.add("b", new, "main", 2)
    await services.stop("a")
    assert await services.add("b", new, "main", 3) == [1, 2, 3]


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
    return class_at("shop.Book", name="book", state_types=kinds)


@pytest.mark.parametrize(
    ("versions", "followed"),
    [
        (["a.Price:amount", "b.Cost:amount b.Price:label"], True),
        (["a.Card.In:amount a.Card.Out:amount", "a.Purse.In:amount a.Purse.Out:amount"], True),
        (["a.Price:amount", "b.Price:cents"], False),
        (["a.Price:amount", "a.Cost:amount", "a.Cost:cents"], False),
        (["a.Price:amount", "a.Cost:amount", "a.Cost:amount a.Price:label"], False),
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
async def test_a_service_that_shares_one_class_is_no_earlier_version(services):
    await services.deploy("a", ours := book("a.Debit:amount"), class_at("billing.Rates"))
    await services.add("a", ours, 7, ours.state_types[0](5), entity=True)
    await services.deploy("b", theirs := book("b.Credit:amount"))
    await services.stop("a")
    with pytest.raises(quorate.QuorateError, match="formerly"):
        await services.add("b", theirs, 7, 0, entity=True)
