"""What a node tells the operator's page about parked states. It answers from its memory, so also while it is cut off."""

from collections.abc import Iterator
from typing import Any

from quorate.registry.description import description_of
from quorate.registry.records.addresses import Address
from quorate.registry.singletons.custody.contents import objects_in
from quorate.registry.singletons.custody.keeper import Keeper
from quorate.registry.singletons.shards.ledger import Ledger, decoded, waits_since
from quorate.registry.survey import shown

EVENTS_SHOWN = 20  # of one object

Row = dict[str, Any]


def count_at_risk(keeper: Keeper) -> int:
    """The number of states that are parked here, without the spare ones, whose loss costs no acknowledged change."""
    spare = sum(one.is_spare for states in keeper.parking.states.values() for one in states.values())
    return keeper.count() - spare


def state_events(keeper: Keeper) -> list[Row]:
    """The latest events of all objects. Similar ones are counted together."""
    return [
        {
            "at": one.first.at,
            "kind": one.first.step.value,
            "reason": one.first.why,
            "count": one.count,
            "names": list(map(shown, one.names)),
        }
        for one in keeper.site.reports.events.bursts
    ]


def parked_states(keeper: Keeper, kind: str | None, name: bytes) -> Row:
    """The states of one object that wait `here` and `in_store`, the nodes on which one may be `missing`, and its `events`."""
    from .objects import address_of

    address = address_of(keeper.site.directory, (kind, name))
    events = keeper.site.reports.events.of(address)[-EVENTS_SHOWN:]
    return {
        "here": list(_here(keeper, address)),
        "in_store": list(_in_store(keeper, address)),
        "missing": _missing(keeper, address[0]),
        "events": [{"at": one.at, "kind": one.step.value, "reason": one.why} for one in events],
    }


def _here(keeper: Keeper, address: Address) -> Iterator[Row]:
    shard, key = address
    for parked in keeper.left_by(shard):
        # To decode a large partition for each look would block the loop.
        is_opaque = bool(key and parked.large())
        objects = {key: False} if is_opaque else objects_in(keeper.site, parked)
        if key in objects:
            yield {
                "node": keeper.site.node.name,
                "since": parked.since or None,
                "interrupted": objects[key],
                "certain": not is_opaque,
                "is_spare": parked.is_spare,  # 0.7.0 has none
            }


def _in_store(keeper: Keeper, address: Address) -> Iterator[Row]:
    shard, key = address
    for item in Ledger(shard, keeper.site.store).waiting_for(key):
        _, parked = decoded(item)
        yield {"node": parked.node, "since": waits_since(item), "interrupted": parked.interrupted}


def _missing(keeper: Keeper, shard: bytes) -> list[str]:
    """The earlier owners that may have acknowledged changes. A class that saves before it replies leaves none."""
    description = description_of(keeper.site.kind_of(shard))
    if description.saves_first or not description.hands_over:
        return []
    return [one.node for one in keeper.histories.coming(shard)]
