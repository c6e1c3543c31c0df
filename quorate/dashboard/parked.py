"""Parked states on the page: their events, and their part of an object's card.

A node that is cut off cannot tell the cluster what it has parked. So the page asks each node that it reaches.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

from quorate.operations.objects import Target
from quorate.operations.parked import EVENTS_SHOWN, Row
from quorate.registry.records.state_events import Step

from .cluster import CRITICAL, OK, PLAIN, WARNING, Cluster
from .names import Names
from .peers import Peer

REST_S = 5.0

_STEPS: dict[str, tuple[str, str]] = {
    Step.PARKED: ("parked on {}", WARNING),
    Step.QUEUED: ("parked in the store by {}", WARNING),
    Step.RESTORED: ("taken over on {}", OK),
    Step.MERGED: ("merged on {}", OK),
    Step.UNMERGED: ("not merged on {}", WARNING),
    Step.DROPPED: ("dropped on {}", CRITICAL),
}


class ParkedStates:
    """`peer(node)` is the connection to a node."""

    def __init__(self, cluster: Cluster, peer: Callable[[str], Peer], names: Names) -> None:
        self._cluster = cluster
        self._peer = peer
        self._names = names
        self._pulses = {cluster.source["node"]: cluster.source, **cluster.pulses}

    async def events(self) -> list[Row]:
        """The latest events of all objects, with the fields of `Cluster.event`."""
        nodes = [node for node, pulse in self._pulses.items() if pulse["state_events"]]
        answers = await asyncio.gather(*map(self._events_of, nodes))
        return _latest([one for some in answers for one in some])

    async def _events_of(self, node: str) -> list[Row]:
        pulse = self._pulses[node]
        version = [pulse["version"][0], pulse["state_events"]]
        answer = await self._peer(node).ask("state_events", version=version)
        rows = []
        for one in answer.value or ():
            count = 1 if len(one["names"]) == 1 else one["count"]
            names = [self._names.shown(name) for name in one["names"]]
            what = f"the state of {names[0]} was" if count == 1 else f"{count:,} states were"
            facts: Row = {"names": names if count > 1 else [], "count": count, "partitions": 0}
            row = self._event(node, one, what) | facts
            if one["count"] > count:
                row["text"] += f", {one['count']:,} times"
            rows.append(row)
        return rows

    def _event(self, node: str, one: Mapping[str, Any], what: str) -> Row:
        words, level = _STEPS.get(one["kind"], (one["kind"] + " on {}", WARNING))
        return {
            "at": one["at"],
            "kind": one["kind"],
            "level": level,
            "text": f"{what} {words.format(self._cluster.short(node))}",
            "reason": self._cluster.shortened(one["reason"]),
        }

    async def card(self, target: Target) -> Row:
        """The states of one object that are `waiting`, each since `at`, and its latest `events`."""
        asking = [self._peer(node).ask("parked", *target, rest_s=REST_S) for node in self._pulses]
        replies = zip(self._pulses, await asyncio.gather(*asking), strict=True)
        answers = {node: one.value for node, one in replies if one.value and one.error is None}
        events = [
            self._event(node, one, "a state was") for node, some in answers.items() for one in some["events"]
        ]
        return {"waiting": self._waiting(answers), "events": _latest(events)}

    def _waiting(self, answers: Mapping[str, Row]) -> list[Row]:
        short = self._cluster.short
        rows = []
        for answer in answers.values():
            for one in answer["here"]:
                text = f"a state {'is' if one['certain'] else 'may be'} parked on {short(one['node'])}"
                if one.get("is_spare"):
                    rows.append(_waiting_row(one["since"], text, "all acknowledged changes are saved", PLAIN))
                else:
                    rows.append(_waiting_row(one["since"], text, _waits_for(one, "an owner")))
        # A node without a session may have an old copy of the store.
        informed = [answer for node, answer in answers.items() if self._pulses[node]["session"]]
        for one in informed[0]["in_store"] if informed else ():
            text = f"a state from {short(one['node'])} is parked in the store"
            rows.append(_waiting_row(one["since"], text, _waits_for(one, "reconcile")))
        for node in sorted({node for answer in informed for node in answer["missing"]} - answers.keys()):
            since = self._cluster.facts["lost"].get(node, {}).get("at")
            text = f"a state may be parked on {short(node)}"
            rows.append(_waiting_row(since, text, "that node was an owner, and cannot be asked"))
        return rows


def _waits_for(state: Row, taker: str) -> str:
    """Only 0.7.0 and earlier have parked interrupted states."""
    return "it was interrupted, and waits for reconcile" if state["interrupted"] else f"it waits for {taker}"


def _waiting_row(since: float | None, text: str, reason: str, level: str = WARNING) -> Row:
    return {"at": since, "level": level, "text": text, "reason": reason}


def _latest(events: list[Row]) -> list[Row]:
    return sorted(events, key=lambda one: one["at"])[::-1][:EVENTS_SHOWN]
