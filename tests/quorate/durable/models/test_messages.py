"""A deploy that suits the model of a state also suits that model in a message, in both directions."""

import re
from collections import defaultdict
from contextlib import asynccontextmanager
from enum import Enum

import pytest
from pydantic import AliasChoices, BaseModel, Field, create_model

import quorate
from quorate.jepsen_like import Simulation, simulate


class Status(Enum):
    SOLD = "sold"


class Taken(Exception):
    pass


class Hall(BaseModel):
    seen: list[str] = []


def version(path="shop.Seat", **fields):
    module, name = path.split(".")
    model = create_model(name, __module__=module, **fields)

    class Show(quorate.Durable[Hall], name="show"):
        seat = model(n=7, status="sold")
        is_open = False

        def later(self) -> None:
            self.set_reminder(self.put, self.seat, "reminder", after_s=60)
            for how in ("outbox", "refusal"):
                quorate.Ref.of(self).after_save(Show.put, self.seat, how)

        @quorate.raises(Taken)
        def put(self, seat: model, how: str) -> model:
            if how == "outbox" and not self.is_open:
                raise OSError("closed")
            if how == "refusal":
                raise Taken
            self.state.seen.append(how if seat == self.seat else repr(seat))
            return seat

        @quorate.on_refused
        def refused(self, refused: quorate.Refused) -> None:
            self.put(refused.args[0], "hook")

        def seen(self) -> list[str]:
            return sorted(self.state.seen)

    return Show


RENAMED = (int, Field(0, validation_alias=AliasChoices("number", "n")))
CHANGES = {
    "field": {"number": RENAMED, "status": str},
    "renamed": {"path": "shop.Place", "n": int, "status": str, "note": (str, "")},
    "moved": {"path": "hall.Seat", "n": int, "status": str, "note": (str, "")},
    "enum": {"n": int, "status": Status},
    "all": {"number": RENAMED, "status": Status, "note": (str, "")},
}


async def start(sim, node, *exports):
    sim.configure(node, exports=exports)
    sim.restart(node)
    await sim.up(node)
    await sim.start(node, sim.node(node).ready())
    await sim.run_for(3)


@asynccontextmanager
async def cluster(*exports):
    async with Simulation(seed=1, nodes=("caller", "owner"), members=1, start=False) as sim:
        await start(sim, "caller", *exports)
        yield sim


def call(sim, node, kind, method, *args, key=None):
    async def calling():
        ref = sim.node(node).entity(kind, "tonight")
        return await (ref.once(key) if key else ref).call(getattr(kind, method), *args)

    return sim.start(node, calling())


@pytest.mark.long
@pytest.mark.parametrize("back", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_stored_messages_and_callers_of_another_version_keep_their_values(change, back):
    old, new = version(n=(int, 0), status=str), version(**CHANGES[change])
    before, after = (new, old) if back else (old, new)
    after.is_open = True

    def under_its_first_name(kind):
        exports = quorate.Exports()
        if "path" in CHANGES[change]:
            exports.export(type(kind.seat), "shop.Seat")
        return exports

    async def main():
        async with cluster(under_its_first_name(before)) as sim:
            await start(sim, "owner", under_its_first_name(old), old)
            if back:
                await sim.stop("owner")
                await start(sim, "owner", under_its_first_name(new), new)
            await call(sim, "owner", before, "later")
            await call(sim, "owner", before, "put", before.seat, "once", key="k")
            await sim.stop("owner")
            await start(sim, "owner", under_its_first_name(after), after)
            assert await call(sim, "owner", after, "put", after.seat, "once", key="k") == after.seat
            assert await call(sim, "caller", before, "put", before.seat, "call") == before.seat
            await sim.run_for(65)
            assert await call(sim, "owner", after, "seen") == ["call", "hook", "once", "outbox", "reminder"]

    simulate(main)


class Filter(BaseModel):
    pattern: re.Pattern = re.compile("a")


class Quotas(BaseModel):
    left: defaultdict[str, int] = defaultdict(lambda: 100)


@pytest.mark.parametrize(("model", "cure"), [(Filter, "pattern.*register_type"), (Quotas, "left.*Send dict")])
def test_a_state_that_cannot_be_sent_says_so_on_its_own_node_too(model, cure):
    class Keeper(quorate.Durable[model], name="keeper"):
        def get(self) -> model:
            return self.state

        async def fetch(self) -> model:
            return self.state

    async def main():
        async with cluster() as sim:
            await start(sim, "owner", Keeper)
            for node in ("owner", "caller"):
                for method in ("get", "fetch", "get"):
                    with pytest.raises(quorate.QuorateError, match=cure):
                        await call(sim, node, Keeper, method)

    simulate(main)
