"""Runs many cases concurrently on one simulated worker, so that they can share one kill.

Each trial is an entity in a partition of its own. The state store holds that partition still at the chosen write, until the kill.
"""

import asyncio
import itertools
import logging
import re
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import quorate
from quorate.durable.outbox import control
from quorate.jepsen_like import Simulation
from quorate.registry import StaleFence

from .cases import (
    CALL,
    CAST,
    KEYED,
    OUTBOX,
    OWN_OUTBOX,
    REMINDER,
    TIMER,
    Case,
    Declined,
    Witness,
    class_of,
    sender_to,
)
from .rules import Outcome

CLIENT, WORKER = "client", "worker"
RUN_S, HELD_S, SETTLE_S, CALL_S = 3, 7, 15, 60
KEY = re.compile(r"trial-\d{6}")
ERRORS = re.compile("Declined|Broken|Retry|RuntimeError")


@dataclass
class Trial:
    """`kill` is "before" or "after", with the number of a write. `texts` are those of its errors, also in the log."""

    case: Case
    kill: tuple[str, int] | None = None
    key: str = ""
    writes: int = 0
    held: bool = False
    outcome: Outcome | None = None
    texts: list[str] = field(default_factory=list)


class HoldingStore:
    """A `StateStore` that counts the writes that change the entity of a `watched` trial."""

    name = "holding"

    def __init__(self):
        self.watched, self._fences, self._states = {}, {}, {}

    async def fence(self, owner):
        return self._fences.get(owner)

    async def load(self, owner, key):
        return dict(self._states.get(owner, {}).get(key, {}))

    async def entity_keys(self, owner):
        return [key for key, parts in self._states.get(owner, {}).items() if parts]

    async def save(self, owner, key, fence, changes):
        await asyncio.sleep(0.001)
        if self._fences.get(owner, fence) > fence:
            raise StaleFence("there is a later owner")
        old = await self.load(owner, key)
        new = {part: value for part, value in {**old, **changes}.items() if value is not None}
        trial = self.watched.get(_key_in(repr(key))) if new != old else None
        if trial is not None:
            trial.writes += 1
        await self._hold(trial, "before")
        self._fences[owner], self._states.setdefault(owner, {})[key] = fence, new
        await self._hold(trial, "after")

    async def _hold(self, trial, side):
        if trial is not None and trial.kill == (side, trial.writes):
            trial.held = True
            await asyncio.sleep(CALL_S)

    async def delete(self, owner, fence):
        self._fences[owner], self._states[owner] = fence, {}

    async def close(self):
        pass


class Stage:
    def __init__(self, sim, cases, caplog):
        self.sim, self.caplog, self.store, self.witness = sim, caplog, HoldingStore(), Witness()
        self.classes = {case: class_of(case, f"Case{number}") for number, case in enumerate(cases)}
        self.senders = {case: sender_to(kind) for case, kind in self.classes.items() if case.way == OUTBOX}
        self._keys, self._partitions = (f"trial-{number:06}" for number in itertools.count()), set()

    @property
    def node(self):
        return self.sim.node(CLIENT)

    async def run(self, trials):
        """Give each trial its `outcome`, and count its `writes`. If they have a `kill`, the worker is killed once."""
        kills = any(trial.kill for trial in trials)
        await self._each(self._prepare, trials)
        self.store.watched = {trial.key: trial for trial in trials}
        clients = self._each(self._enter, trials)
        await self.sim.run_for(HELD_S if kills else RUN_S)
        self.store.watched = {}
        if kills:
            self.sim.kill(WORKER)
            self.sim.restart(WORKER)
        await self.sim.run_for(SETTLE_S)
        await clients
        if not kills:
            self._read_log(trials)
            await self.sim.start(CLIENT, self._read_list(trials))
        await self._each(self._read_state, trials)

    def _each(self, act, trials):
        return asyncio.gather(*(self.sim.start(CLIENT, act(trial)) for trial in trials))

    def _ref(self, trial):
        return self.node.entity(self.classes[trial.case], trial.key).within(CALL_S)

    def _sender(self, trial):
        """It runs on the client, so it outlives the kill."""
        return self.node.entity(self.senders[trial.case], self.classes[trial.case].__name__).within(CALL_S)

    async def _prepare(self, trial):
        kind, partition_of = self.classes[trial.case], self.node.singletons.partition_of
        trial.key = next(key for key in self._keys if partition_of(kind, key) not in self._partitions)
        self._partitions.add(partition_of(kind, trial.key))
        trial.writes = -(trial.case.way in (REMINDER, OWN_OUTBOX))  # the first one only stores the message
        await self._ref(trial).call(kind.prepare)

    async def _enter(self, trial):
        """A caller with a key calls three times: it repeats a failure, and then asks for the kept reply."""
        heard = self.witness.heard[trial.key]
        for _ in range(3 if trial.case.way == KEYED else 1):
            try:
                answer = await self._send(trial)
            except (quorate.QuorateError, Declined, TypeError) as error:
                is_unknown = isinstance(error, quorate.NodeDown) and error.outcome == "unknown"
                answer = "unknown" if is_unknown else type(error).__name__
                trial.texts.append(str(error))
            if answer is not None and heard[-1:] != [f"caller: {answer}"]:
                heard.append(f"caller: {answer}")

    async def _send(self, trial):
        kind, ref, way = self.classes[trial.case], self._ref(trial), trial.case.way
        if way in (CALL, KEYED):
            ref = ref.once("key") if way == KEYED else ref
            if not trial.case.streams:
                return await ref.call(kind.work)
            items = [item async for item in ref.stream(kind.work)]
            return "result" if items == ["item"] else items
        if way == CAST:
            return ref.cast(kind.work)
        if way == OUTBOX:
            return await self._sender(trial).call(self.senders[trial.case].send, trial.key)
        return await ref.call(kind.send_to_itself)

    def _read_log(self, trials):
        """A record that a summary counts is written at DEBUG."""
        records, formatter = self.caplog.records, logging.Formatter()
        counted = {key for one in records for key in getattr(one, "quorate", {}).get("names", ())}
        by_key = {trial.key: trial for trial in trials}
        for record in records:
            text = record.getMessage()
            if "like this:" in text or not (trial := by_key.get(_key_in(text))):
                continue
            trial.texts.append(formatter.format(record))
            if ERRORS.search(text) and "PartlyDone" not in text:
                log = "log" if record.levelno >= logging.WARNING or trial.key in counted else "debug log"
                heard = self.witness.heard[trial.key]
                heard += {log, "traceback" if record.exc_info else log} - {*heard}
                names_method = "work" in text.replace(WORKER, "") or trial.case.way == TIMER
                if not (names_method and self.classes[trial.case].__name__ in text):
                    heard.append(f"a line without the class or the method: {text}")

    async def _read_list(self, trials):
        troubles = await self.node.lowlevel.admin.run("troubles", True)
        listed = {name.strip("'\"") for one in troubles for name in one["names"]}
        for trial in trials:
            if {trial.key, self.classes[trial.case].__name__} & listed:
                self.witness.heard[trial.key].append("list")

    async def _read_state(self, trial):
        kind, heard = self.classes[trial.case], self.witness.heard[trial.key]
        info = await self.node.entities(kind).show(trial.key)
        changes = ((info and info.state) or {}).get("changes", "").split()
        heard += ["hook"] * changes.count("refund")
        if info and info.reminders:
            heard.append("reminder: kept")
        if trial.case.way in (OUTBOX, OWN_OUTBOX):
            sender = self._sender(trial) if trial.case.way == OUTBOX else self._ref(trial)
            heard += [
                f"outbox: {one.error_type}" for one in await control.unsent(sender) if trial.key in one.to
            ]
        trial.outcome = Outcome(
            tuple(one for one in changes if one != "refund"),
            self.witness.runs[trial.key],
            tuple(sorted(heard)),
        )


@asynccontextmanager
async def staged(cases, caplog):
    caplog.set_level(logging.DEBUG, "quorate")
    async with Simulation(seed=1, nodes=(CLIENT, WORKER), members=1, start=False) as sim:
        stage = Stage(sim, cases, caplog)

        def exports(classes):
            return [quorate.factory(kind, stage.witness) for kind in classes.values()]

        sim.configure(CLIENT, states=stage.store, exports=[Declined, *exports(stage.senders)])
        sim.configure(WORKER, states=stage.store, exports=exports(stage.classes))
        for name in sim.names:
            sim.restart(name)
            await sim.up(name)
        await sim.run_for(1)
        yield stage


def _key_in(text):
    return (found := KEY.search(text)) and found[0]
