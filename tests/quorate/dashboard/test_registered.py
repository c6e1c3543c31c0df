"""The view of the names, and the metrics of locks."""

import asyncio
import json
from typing import Any

import pytest
from rich.console import Console

from quorate import ConfigError, GenServer
from quorate.dashboard.names import Names
from quorate.dashboard.query import TEXT_LIMIT, Query
from quorate.dashboard.registered import COUNTS
from quorate.dashboard.terminal import Drawing
from quorate.jepsen_like import Simulation
from quorate.metrics import NodeCollector
from quorate.registry.names.survey import SLICE, NameSurvey
from tests.quorate.test_metrics import scraped
from tests.registry.names.test_releases import Blocks

from .support import VIEWER, Ledger, Operator, operated, owners


class Room(GenServer):
    pass


async def drawn(operator: Operator, open: str = "") -> str:
    console, document = Console(width=80), await operator.read("names", open=open)
    with console.capture() as captured:
        console.print(Drawing(document, Query("names", open=open)))
    return " ".join(captured.get().split())


def longest(sim: Simulation, short: str) -> list[float]:
    values = scraped(NodeCollector(sim.node(short)))
    return [values["lock_longest_hold_seconds"], values["lock_longest_wait_seconds"]]


@operated
async def test_all_kinds_are_listed_with_locks_first_and_metadata_is_private(
    sim: Simulation, operator: Operator
) -> None:
    async def fill() -> None:
        node = sim.node("b")
        room = await node.start(Room)
        await node.registry.register_many((f"room/{number:03}", room) for number in range(SLICE + 1))
        await node.registry.register(("Seat", 7), room, scope="available")
        node.groups.join("lobby", room)

    await sim.start("b", fill())
    assert longest(sim, "a") == [0, 0]
    await Blocks(sim).begin("c", metadata="[red]secret")
    data = await operator.data("names")
    assert data["counts"] == {"lock": 1, "process": SLICE + 1, "available": 1, "group": 1}
    lock, group, *_ = data["rows"]
    assert (lock["name"], group["name"]) == ("x", "lobby")
    for text, name in {"M/500": "room/500", "seat": "('Seat', 7)", "group": "lobby"}.items():
        assert [row["name"] for row in (await operator.data("names", filter=text))["rows"]] == [name]
    assert len((await operator.data("names", offset=SLICE))["rows"]) == 4
    assert "lobby group 1 member" in await drawn(operator)
    assert sim.full("b") in await drawn(operator, group["id"])
    assert "metadata hidden" in await drawn(operator, lock["id"])
    assert "'[red]secret'" in await drawn(Operator(sim, states=True), lock["id"])

    hiding = Operator(sim, Names(b"key"), states=True)
    seen = json.dumps(await hiding.data("names", open=(await hiding.data("names"))["rows"][0]["id"]))
    assert "NAME" in seen and "secret" not in seen and "room" not in seen
    assert not (await hiding.data("names", filter="room"))["total"]


@pytest.mark.long
@operated
async def test_a_stuck_lock_shows_its_waiters_in_order_and_a_hold_excludes_its_wait(
    sim: Simulation, operator: Operator
) -> None:
    blocks = Blocks(sim)
    for short in ("a", VIEWER, "b"):
        await blocks.begin(short)
    await sim.run_for(60)
    assert "for a lock" in await operator.says()
    (row,) = (await operator.data("names"))["rows"]
    one = (await operator.data("names", open=row["id"]))["open"]
    assert [sim.short(each["node"]) for each in (one["holder"], *one["others"])] == ["a", VIEWER, "b"]
    assert row["alarms"] and one["command"] == f"quorate release --fence {blocks.claims[0].fence} x"
    sim.kill("c")
    sim.restart("c")
    await sim.start("c", (await sim.up("c")).ready())
    assert min(longest(sim, "c")) > 60

    await sim.start("c", NameSurvey(sim.node("c").registry).release("x", row["fence"]))
    await sim.run_for(1)
    hold_s, wait_s = longest(sim, "c")
    assert 0 < hold_s < 2 and wait_s > 60


@pytest.mark.long
@operated
async def test_pause_and_resume_restart_a_singleton_that_hangs(sim: Simulation, operator: Operator) -> None:
    ledger = await operator.start("ledger")

    async def cure() -> None:
        ledger.cast(Ledger.nap, 86_400)
        await asyncio.sleep(1)
        run = sim.node(VIEWER).lowlevel.admin.run
        await run("change_singleton", ["pause", "ledger"])
        async with asyncio.timeout(90):
            while "ledger" in owners(sim):  # noqa: ASYNC110 -- as an operator does
                await asyncio.sleep(1)
        await run("change_singleton", ["resume", "ledger"])
        await ledger.call(Ledger.post)

    await sim.start(VIEWER, cure())


@operated
async def test_the_longest_name_is_opened_from_a_url(sim: Simulation, operator: Operator) -> None:
    async def hold() -> None:
        await sim.node("b").registry.register("x" * 4080, await sim.node("b").start(Room))

    await sim.start("b", hold())
    (row,) = (await operator.data("names"))["rows"]
    query = Query.parse({"view": "names", "open": row["id"]})
    assert (await operator.data("names", open=query.open))["open"]["name"] == "x" * 4080


def test_an_id_is_never_cut_to_that_of_another_name() -> None:
    with pytest.raises(ConfigError, match="over the limit"):
        Query.parse({"open": "00" * TEXT_LIMIT})


@operated
async def test_each_node_counts_its_names_and_members_and_unknown_counts_are_not_zero(
    sim: Simulation, operator: Operator
) -> None:
    async def connect(short: str, name: str) -> None:
        node = sim.node(short)
        room = await node.start(Room)
        await node.registry.register(name, room, replace=True)
        await node.registry.register(f"{name}/{short}", room, scope="available")
        node.groups.join("lobby", room)

    async def counts() -> dict[str, list[int | None]]:
        rows = (await operator.data("names"))["nodes"]
        return {sim.short(row["node"]): [row[count] for count in COUNTS] for row in rows}

    def scraped_of(short: str) -> dict[str, float]:
        samples = [one for family in NodeCollector(sim.node(short)).collect() for one in family.samples]
        return {f"{one.name} {one.labels.get('scope', '')}".strip(): one.value for one in samples}

    for short, name in (("b", "x"), ("b", "y"), ("c", "x")):
        await sim.start(short, connect(short, name))
    found = await counts()
    assert (found["a"], found["b"], found["c"]) == ([0] * 5, [1, 1, 1, 1, 0], [1, 1, 1, 0, 0])
    assert "x process c" in await drawn(operator) and "b 1 1 1 1 0" in await drawn(operator)
    of_b = scraped_of("b")
    assert of_b["quorate_names strong"] == of_b["quorate_names available"] == 1
    assert of_b["quorate_group_members"] == of_b["quorate_claims_replaced_total strong"] == 1

    operations = sim.node("b").lowlevel.admin._operations
    pulse = operations["page.pulse"]

    async def of_release_0_7(args: object) -> object:
        found: Any = await pulse(args)
        return {key: value for key, value in found.items() if key != "registry"}

    operations["page.pulse"] = of_release_0_7
    sim.isolate("c")
    await sim.run_for(15)  # longer than the lease and the grace
    found = await counts()
    assert found["b"] == found["c"] == [None] * 5
    assert scraped_of("c")["quorate_claims_lost_total strong"] == 1
