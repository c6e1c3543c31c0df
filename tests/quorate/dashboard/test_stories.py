"""An object's card and `quorate trace` tell its story, on every way that a message can take, and follow it to other nodes."""

import asyncio
import json
import re
import sys
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass

import pytest

import quorate
from quorate.cli import main as command
from quorate.cli.failures import FAILED, UNREACHABLE
from quorate.core import pack
from quorate.core.values.message_types import NoMessages
from quorate.dashboard.names import Names
from quorate.durable.entities.mask import Mask
from quorate.operations.stories.follower import Follower
from quorate.operations.stories.stories import LINES_PER_S, WATCH_S, WATCHED_LIMIT
from quorate.operations.stories.story import Line
from quorate.operations.stories.wording import of_changes, of_message
from tests.quorate.node_in_thread import free_port
from tests.quorate.test_entity_commands import HOSTILE, running, url  # noqa: F401 -- a fixture
from tests.support import run

from .support import VIEWER, VOTERS, Operator, operating
from .test_entities import opened

pytestmark = pytest.mark.long


@dataclass
class Purse:
    cents: int = 0


class Wallet(quorate.Durable[Purse], name="Wallet"):
    def add(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    def echo(self, text: str) -> str:
        return text

    @quorate.raises(ValueError)
    def refuse(self) -> None:
        raise ValueError("too much")

    def divide(self) -> float:
        return 1 / 0

    async def ask(self, other: str) -> int:
        return await self.node.entity(Wallet, other).call(Wallet.add, 7)

    def pay(self, other: str) -> None:
        self.state.cents -= 2
        self.node.entity(Wallet, other).after_save(Wallet.add, 2)
        self.node.entity(Wallet, other).cast(Wallet.echo, "paid")
        self.set_reminder(self.add, 100, after_s=1)

    @quorate.reentrant
    async def nap(self, seconds: float) -> float:
        await asyncio.sleep(seconds)
        return seconds

    async def count(self, limit: int) -> AsyncIterator[int]:
        for number in range(limit):
            yield number


class Tally(quorate.Singleton[int], name="Tally"):
    total = 0

    def take_over(self, state):
        self.total = state or 0

    def hand_over(self):
        return self.total

    def add(self, count: int) -> int:
        self.total += count
        return self.total

    async def save(self) -> None:
        await asyncio.sleep(0.25)
        await self.checkpoint(self.total)

    def crash(self) -> None:
        raise KeyError("secret")


class Meter(Tally, name="Meter"):
    partitioned = True


operated = operating(Wallet, Tally, Meter)


class Card:
    """An open card."""

    def __init__(self, operator, view, id):
        self.operator, self.view, self.id = operator, view, id
        self.lines = []

    async def new(self, reads=2):
        """The lines since the last call, without the keys of messages and the numbers of fences and lines."""
        for _ in range(reads):
            lines = (await self.operator.data(self.view, open=self.id))["story"]["lines"]
        self.last, self.lines = lines[len(self.lines) :], lines
        texts = ("  " * one["inner"] + one["text"] for one in self.last)
        return [
            re.sub(r"(?<=message )\w{4}-\d+|(?<=key )\w{8}|(?<=fence )\d+|(?<=\.py:)\d+", "N", one)
            for one in texts
        ]


def on(sim, node, work):
    async def run_there():
        with suppress(quorate.RemoteError, ValueError):
            return await work(sim.node(node))

    return sim.start(node, run_there())


def wallet(sim, node, method, *args, key="ada"):
    return on(sim, node, lambda here: here.entity(Wallet, key).call(method, *args))


async def card_of_ada(sim, operator):
    await wallet(sim, VIEWER, Wallet.add, 10)
    ada = await opened(operator, "ada")
    card = Card(operator, "entities", ada["id"])
    assert await card.new() == ["runs with the fence N"]
    return card, sim.short(ada["owner"])


@operated
async def test_each_way_to_a_durable_entity_is_told(sim, _):
    card, owner = await card_of_ada(sim, Operator(sim, states=True))
    for total, node in ((11, owner), (12, VIEWER)):
        await wallet(sim, node, Wallet.add, 1)
        assert await card.new() == ["call add(1)", f"  saves cents = {total}", f"returns {total}"]
        assert card.last[0]["timing"] == "waited 0 ms"
        assert re.fullmatch(r"took \S+ ms, saved in \S+ ms", card.last[2]["timing"])
        for method, args in ((Wallet.refuse, ()), (Wallet.divide, ()), (Wallet.ask, ("bob",))):
            await wallet(sim, node, method, *args)
        assert await card.new() == [
            "call refuse()",
            "raises ValueError('too much') at test_stories.py:N in refuse",
            "call divide()",
            "raises ZeroDivisionError('division by zero') at test_stories.py:N in divide",
            "call ask('bob')",
            "  calls add(7) of Wallet 'bob'",
            f"  its call of add returns {7 * (total - 10)}",
            f"returns {7 * (total - 10)}",
        ]

    async def others(node):
        ada = node.entity(Wallet, "ada")
        assert [await ada.once("first").call(Wallet.add, 3) for _ in range(2)] == [15, 15]
        await asyncio.gather(ada.call(Wallet.nap, 0.2), ada.call(Wallet.nap, 0.1))
        assert [number async for number in ada.stream(Wallet.count, 2)] == [0, 1]

    await on(sim, VIEWER, others)
    assert await card.new() == [
        *(
            "call add(3) with the key N",
            "  saves cents = 15",
            "returns 15",
            "call add(3) with the key N",
            "is a repeat, so it does not run again; as before, it returns 15",
        ),
        *("call nap(0.2)", "call nap(0.1)", "returns 0.1", "returns 0.2"),
        *("call count(2) as a stream", "returns"),
    ]
    assert card.last[5]["message"] == card.last[8]["message"]


@operated
async def test_casts_that_share_a_commit_keep_their_own_saves_and_results(sim, _):
    card, _ = await card_of_ada(sim, Operator(sim, states=True))

    async def cast(node):
        for cents in (1, 2, 3):
            node.entity(Wallet, "ada").cast(Wallet.add, cents)

    await on(sim, VIEWER, cast)
    assert await card.new() == [
        *(
            "cast add(1)",
            "  saves cents = 11",
            "cast add(2)",
            "  saves cents = 13",
            "cast add(3)",
            "  saves cents = 16",
        ),
        *("returns 11", "returns 13", "returns 16"),
    ]
    assert [one["message"] for one in card.last] == [1, 1, 2, 2, 3, 3, 1, 2, 3]


@operated
async def test_an_outbox_is_told_at_both_ends_and_a_reminder_when_it_is_set_and_due(sim, _):
    ada, _ = await card_of_ada(sim, operator := Operator(sim, states=True))
    bob = Card(operator, "entities", b"Wallet\0bob".hex())
    assert await bob.new() == []
    await wallet(sim, VIEWER, Wallet.pay, "bob")
    assert await ada.new(4) == [
        "call pay('bob')",
        "  adds the message N: add(2) to its outbox, for Wallet 'bob'",
        "  sets the reminder add(100) in 1 s",
        "  saves cents = 8",
        "  casts echo('paid') to Wallet 'bob'",
        "returns",
        "its message N: add is done, at Wallet 'bob'",
        *("reminder add(100)", "  saves cents = 108", "returns"),
    ]
    told = await bob.new()
    assert told[:2] == ["starts with the fence N", "loads an empty state"]
    assert told[-3:] == ["message N: add(2) from the outbox of Wallet 'ada'", "  saves cents = 2", "is done"]


@operated
async def test_the_story_follows_an_entity_through_a_drain_and_a_death(sim, _):
    card, owner = await card_of_ada(sim, Operator(sim, states=True))
    await sim.stop(owner)
    sim.restart(owner)
    await wallet(sim, VIEWER, Wallet.add, 1)
    arrives = [
        "starts with the fence N",
        "loads cents = 10",
        "call add(1)",
        "  saves cents = 11",
        "returns 11",
    ]
    assert (await card.new(6))[-6:] == [f"has moved here from {sim.full(owner)}", *arrives]
    assert card.last[-3]["timing"] != "waited 0 ms"
    sim.kill(owner := sim.short(card.last[-1]["node"]))
    await card.new(16)
    await wallet(sim, VIEWER, Wallet.add, 1)
    assert (await card.new(4))[:3] == [
        f"has moved here from {sim.full(owner)}",
        arrives[0],
        "loads cents = 11",
    ]


@pytest.mark.parametrize("kind", [Tally, Meter])
def test_a_singleton_is_told_with_its_waits_checkpoints_crashes_and_moves(kind):
    async def test(sim, _):
        operator = Operator(sim, states=True)
        ref = await operator.start("tally", kind)
        await on(sim, VIEWER, lambda _: ref.call(kind.add, 1))
        row = await operator.row("tally")
        card, owner = Card(operator, "singletons", row["id"]), sim.short(row["owner"])
        assert await card.new() == ["runs with the fence N"]

        async def here(node):
            await (await node.singleton(quorate.Name(kind, "tally"))).call(kind.add, 1)

        await on(sim, owner, here)
        await on(sim, owner, here)
        await on(sim, VIEWER, lambda _: ref.call(kind.add, 1))
        await on(sim, VIEWER, lambda _: asyncio.gather(ref.call(kind.save), ref.call(kind.add, 1)))
        assert await card.new() == [
            *("call add(1)", "returns 2", "call add(1)", "returns 3", "call add(1)", "returns 4"),
            *("call save()", "  saves a checkpoint 4", "returns", "call add(1)", "returns 5"),
        ]
        assert re.fullmatch(r"waited 2\d\d ms", card.last[-2]["timing"])
        await on(sim, VIEWER, lambda _: ref.call(kind.crash))
        error = "raises KeyError('secret') at test_stories.py:N in crash"
        assert await card.new(4) == [
            "call crash()",
            error,
            f"crashes: it {error}",
            "starts with the fence N and the state 5",
        ]
        await sim.start(owner, sim.node(owner).drain())
        (told := await card.new()).remove("has stopped on this node")  # which may follow the next start
        assert told == [
            "hands its state over 5",
            f"has moved here from {sim.full(owner)}",
            "starts with the fence N and the state 5",
        ]

    operated(test)()


@operated
async def test_values_leave_their_node_only_where_states_may_be_shown(sim, operator):
    plain, _ = await card_of_ada(sim, operator)
    hiding = Operator(sim, Names(b"key"), states=True)
    hidden = Card(hiding, "entities", (await opened(hiding, ""))["id"])
    for method, args in (
        (Wallet.echo, ["secret"]),
        (Wallet.add, [4711]),
        (Wallet.refuse, []),
        (Wallet.ask, ["bob"]),
    ):
        await wallet(sim, VIEWER, method, *args)
    assert await plain.new() == [
        *("call echo(…)", "returns", "call add(…)", "  saves cents", "returns"),
        *("call refuse()", "raises ValueError at test_stories.py:N in refuse"),
        *("call ask(…)", "  calls add(…) of Wallet 'bob'", "  its call of add returns", "returns"),
    ]
    assert not re.search("secret|too much", repr([peer.answers for peer in operator.peers._peers.values()]))
    assert not re.search("secret|4711|too much|bob", repr(told := await hidden.new())) and len(told) == 12


@operated
async def test_a_busy_object_is_told_in_part_and_a_watcher_that_vanishes_is_forgotten(sim, operator):
    ref = await operator.start("tally", Tally, on="a")
    await sim.run_for(1)
    node, follower = sim.node("a"), Follower()
    cell = node.lowlevel.kernel.find(node.singletons.pid_of("tally"))
    before = type(cell), cell.optional

    async def read(name=b"stally"):
        answer = await sim.start(
            VIEWER, sim.node(VIEWER).lowlevel.admin.run("story", [None, name, follower.cursors, True])
        )
        return follower.take(answer["answers"])

    async def flood(_):
        for _ in range(3000):
            ref.cast(Tally.add, 1)
        await ref.call(Tally.add, 1)

    await read()
    await on(sim, VIEWER, flood)
    *lines, gap = await read()
    assert len(lines) <= LINES_PER_S and f"{3001 - len(lines) // 2:,} messages" in gap.text

    for number in range(1, WATCHED_LIMIT):
        node.singletons.lowlevel.stories.read((b"s%d" % number, b""), [])
    with pytest.raises(quorate.SingletonError, match="Close another trace"):
        node.singletons.lowlevel.stories.read((b"sone more", b""), [])
    await sim.run_for(WATCH_S + 1)
    assert (type(cell), cell.optional) == before
    assert [
        name
        for name in VOTERS
        if sim.node(name).lowlevel.kernel.listener or sim.node(name).singletons.lowlevel.stories.watched
    ] == []


def test_large_values_are_cut_and_a_long_list_shows_its_end():
    mask = Mask(NoMessages())
    words = of_changes(
        mask, [(b"ids", pack(list(range(100)))), (b"photo", pack(b"x" * 10**6)), (b"\0due", b"")]
    )
    assert words == ("ids, photo", "ids = [<97 more>, 97, 98, 99], photo = <1,000,005 bytes>", "")
    assert len(of_message(mask, "call ", "put", ["x" * 10**6] * 100, {}).with_values) < 3000
    assert of_message(mask, "call ", "put (with a key)", [], {}).text == "call put (with a key)()"


def test_a_follower_takes_each_line_once_and_says_how_many_it_has_missed():
    def answer(count, *numbers):
        return {"a": [[1, 1, count], [list(Line(number, "a", 0, "save", str(number))) for number in numbers]]}

    follower = Follower()
    told = [
        follower.take(one)
        for one in (answer(2, 1, 2), answer(2, 1, 2), answer(3, 2, 3), answer(9, 9), answer(3, 3))
    ]
    texts = [[line.text for line in lines] for lines in told]
    assert texts == [["1", "2"], [], ["3"], ["is busy, so 5 lines are left out", "9"], []]


async def until_watched(node):
    asked, stories = asyncio.Event(), node.singletons.lowlevel.stories
    read = stories.read

    def reading(*args):
        asked.set()
        return read(*args)

    stories.read = reading
    await asked.wait()


def test_the_command_follows_an_entity_when_the_node_that_it_asks_stops(url, capsys):  # noqa: F811 -- a fixture
    async def main():
        a, b = [f"{letter}@127.0.0.1:{await free_port()}" for letter in "ab"]
        async with running(url, a, exports=[Wallet]) as first:
            await first.entity(Wallet, 7).within(60).call(Wallet.add, 5)
            assert await asyncio.to_thread(command, ["trace", "Wallet", "--store", url]) == FAILED
            assert "give its class and its key" in capsys.readouterr().err
            traces = [
                await asyncio.create_subprocess_exec(
                    *(sys.executable, "-m", "quorate", "trace", "Wallet", "7", "--store", url, *more),
                    stdout=asyncio.subprocess.PIPE,
                )
                for more in (["--node", a], ["--json"])
            ]
            try:
                for trace in traces:
                    await trace.stdout.readuntil(b"runs with the fence")
                async with running(url, b, exports=[Wallet]) as second:
                    await first.entity(Wallet, 7).within(60).call(Wallet.echo, HOSTILE)
                    await until_watched(second)
                    await first.entity(Wallet, 7).within(60).call(Wallet.add, 1)
                    printed = [await trace.stdout.readuntil(b"returns 6") for trace in traces]
                    await first.drain()
                    await first.close()
                    await second.entity(Wallet, 7).within(60).call(Wallet.add, 1)
                    for number, trace in enumerate(traces):
                        printed[number] += (
                            await trace.stdout.readuntil(b"returns 7") + await trace.stdout.readline()
                        )
            finally:
                for trace in traces:
                    trace.kill()
                    await trace.communicate()
        text, lines = (one.decode() for one in printed)
        assert text.replace("\n", "").isprintable()
        assert re.search(
            rf"{b} +has moved here from {a}\n.* starts with.*\n.* loads cents = 6\n.* call add\(1\) +\(waited",
            text,
        )
        last = json.loads(lines.splitlines()[-1])
        assert (last["node"], last["kind"], last["text"]) == (b, "result", "returns 7") and last["save_s"] > 0
        assert (
            await asyncio.to_thread(command, ["trace", "Wallet", "7", "--node", a, "--store", url])
            == UNREACHABLE
        )

    run(main())
