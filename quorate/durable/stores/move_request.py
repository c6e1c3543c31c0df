"""How a move of states begins, and how far it is. The nodes talk through the coordination store, because they may have no links.

    the node that was asked                            each member
    1 finds the target empty, and writes a token into it
    2 REQUEST(target, token)                ------->   3 looks for the token in the target, and in its own state store
                                            <-------   4 ANSWER
    5 becomes the target's tenant, and writes the layout

The token shows that all members reach one database under that address, and that it is not the source under another name. Until step
5, nothing has changed for any owner.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator
from contextlib import aclosing, contextmanager, suppress
from dataclasses import replace
from typing import NamedTuple

from quorate.consensus import Delete, KeyValue, Op, Put, StoreError, unchanged
from quorate.consensus.capabilities import capabilities_of
from quorate.core import Clock, ConfigError, QuorateError, pack, sleep, slices, timeout, unpack
from quorate.core.values.passwords import without_quoted_passwords
from quorate.registry.errors import StateUnavailable
from quorate.registry.records.keys import RELEASES, STORED
from quorate.registry.records.members import Member

from .checked import Adapted
from .coordination import CoordinationStates
from .hints import FRONT
from .homes import Home
from .layout import COORDINATION, STEP_S, TABLES, Layout, Location, Phase
from .owned import Stores
from .port import Fence
from .records import ANSWERS, LAYOUT, PROGRESS, REQUEST, SETTING, Place, Stored
from .setting import AT_ONCE
from .tables import names_tables
from .tenancy import LASTING, TENANT

TOKEN = b"cluster-move"  # an owner with only a fence: (a count, a revision, 0)
ANSWER_S = 3 * STEP_S
LIST_S = 60.0
LOOK_S = 0.1


class MoveStatus(NamedTuple):
    """`done` of `total` singletons and partitions are through the `phase`. `problems` are by node."""

    phase: str
    source: str
    target: str
    done: int
    total: int
    problems: dict[str, str]


class Answer(NamedTuple):
    """`source` is empty unless the member has the cluster's state store. `given` has the place of its `states`."""

    problem: str = ""
    is_there: bool = False  # the source is the target
    source: Location = Location()
    given: Location = Location()
    log: str = ""  # see `Layout.logs`

    def encode(self, request: int) -> bytes:
        return pack([request, self.problem, self.is_there, self.source.plain(), self.given.plain(), self.log])

    @staticmethod
    def decode(item: KeyValue | None, request: int) -> "Answer | None":
        if item is None or (fields := unpack(item.value))[0] != request:
            return None
        return Answer(fields[1], fields[2], Location.parse(fields[3]), Location.parse(fields[4]), fields[5])


class MoveRequests:
    """Both sides, for one node."""

    def __init__(self, node: str, stores: Stores, members: Callable[[], Collection[Member]]) -> None:
        self._stores, self._store, self._homes, self._clock = stores, stores.store, stores.homes, stores.clock
        self._node, self._members = node, members
        self._lock = asyncio.Lock()
        self._answers = False

    # The node that was asked

    async def begin(self, address: str) -> None:
        """Have the cluster move its states to this address, unless they are there, or on their way. The source turns a move around.

        In each case, the cluster releases idle partitions from now on.
        Raises `ConfigError` and `StateUnavailable` if nothing was changed, and `StoreError`.
        """
        if not capabilities_of(self._store).lasting:
            raise ConfigError(
                "this node keeps its store in memory, which would forget a move. Give it a `store` or a `data_dir`"
            )
        opener, layout = self._homes.opener, self._homes.layout()
        if opener.names_store(address) and (
            not layout.moves or TABLES in (one.address for one in layout.ends())
        ):
            address = TABLES  # which backups include
        await opener.load_driver(address, self._clock)
        recorded = opener.for_records(address)
        async with self._lock, aclosing(self._homes.visit(address)) as target:
            while True:
                layout = Layout.decode(await self._store.get(LAYOUT))
                if layout.moves:
                    turned = _turned(layout, target.place)
                    then: list[Op] = [] if turned is layout else [turned.put()]
                else:
                    then = await self._plan(layout, target, Location(recorded, (target.place,)))
                guard = unchanged(LAYOUT, layout.revision)
                if (await self._store.txn([guard], [*then, Put(RELEASES, b"")])).succeeded:
                    return

    async def status(self) -> MoveStatus:
        """Raises `StoreError`."""
        layout = Layout.decode(await self._store.get(LAYOUT))
        done = total = 0
        async for some in slices(self._store.peek_range(STORED).value, AT_ONCE):
            total += len(some)
            done += sum(not layout.has_to_move(Stored.decode(item)) for item in some)
        if not layout.moves:
            setting = self._stores.setting
            return MoveStatus("settled", "", str(setting.recorded() or setting.own), total, total, {})
        deleted, problems = 0, {} if self._members() else {"the cluster": "no member runs; start one"}
        for item in self._store.peek_range(PROGRESS).value:
            revision, count, problem, *_ = unpack(item.value)
            if revision == layout.revision:
                deleted = max(deleted, count)
                problems |= {item.key.removeprefix(PROGRESS).decode(): problem} if problem else {}
        source, target = map(str, layout.ends())
        phase = "copying" if layout.is_split else layout.phase.name.lower()
        return MoveStatus(phase, source, target, done if layout.is_split else deleted, total, problems)

    async def _plan(self, layout: Layout, target: Home, location: Location) -> list[Op]:
        recorded = target.setting.recorded()
        has_strays = target.address != COORDINATION and await self._has_strays(layout, recorded)
        if target.place == recorded and not has_strays:
            return []
        number = (await self._store.txn([], [Delete(REQUEST)])).revision
        if has_strays:
            if target.place != recorded:
                raise _refusal(
                    f"some states are still in the coordination store. Move to {recorded} first, which fetches them"
                )
            present = layout.present if target.is_at(layout.present) else location
            inside = Location(COORDINATION, (Place(CoordinationStates.name),))
            return [
                replace(layout, present=present, other=inside, phase=Phase.RETURNING, number=number).put()
            ]
        with self._using(location):
            token, has_states = await self._inspect(target, number)
        number, by_node = await self._ask(location, token)
        answers = by_node.values()
        if any(one.is_there for one in answers):
            if location.address != TABLES:
                return []
            # Backups and nodes without `states` have to learn of the tables.
            return [
                target.setting.record(),
                *([replace(layout, present=location).put()] if layout.revision else []),
            ]
        if has_states and location.address == TABLES:
            raise _refusal(
                "the tables have states that the cluster does not use, as after the restore of a dump from before a move. They "
                "may be newer than the cluster's. To give them up, run `DELETE FROM quorate_parts` in the store's database"
            )
        if has_states:
            raise _refusal(f"{location} has states already. Name an empty database or schema")
        sources = [one.source for one in answers if one.source.places]
        if not sources:
            raise _refusal("no member has the cluster's state store. Start one with the present `states`")
        known = max(sources, key=lambda one: (one.is_open_to_all, bool(one.address)))
        lacking = sorted(node for node, one in by_node.items() if not one.source.places)
        if lacking and not known.is_open_to_all:
            raise _refusal(
                f"some members do not know the address of {known}, or its password: {', '.join(lacking)}. Give all the same `states`"
            )
        if target.tenancy is not None:
            with self._using(location):
                async with timeout(self._clock, STEP_S):
                    await target.tenancy.take()
        places = dict.fromkeys(place for one in sources for place in one.places)
        source = Location(known.address, tuple(places))
        outdated = dict.fromkeys(
            [*layout.outdated, *(place for one in answers for place in one.given.places)]
        )
        logs = sorted({self._homes.log_address(), *(one.log for one in answers)})
        return [Layout(source, location, Phase.LISTING, number, tuple(outdated), tuple(logs)).put()]

    async def _has_strays(self, layout: Layout, recorded: Place | None) -> bool:
        """Whether owners are in the coordination store, although the layout or the tables say otherwise."""
        if recorded is None or recorded.name == CoordinationStates.name:
            return False
        if recorded in layout.present.places or names_tables(self._store.peek(SETTING).value):
            async for some in slices(await self._store.range(STORED), AT_ONCE):
                if any(Stored.decode(item).store == CoordinationStates.name for item in some):
                    return True
        return False

    @contextmanager
    def _using(self, target: Location) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
            raise _refusal(f"{self._node} cannot use {target}: {cause_of(error)}") from None

    async def _inspect(self, target: Home, revision: int) -> tuple[str, bool]:
        """Step 1. Returns the token, and whether the target has states."""
        if target.tenancy is None:
            return "", False
        states = target.states
        async with timeout(self._clock, STEP_S):
            tenant = await states.fence(TENANT)
            is_taken = tenant is not None and (tenant.write == LASTING or tenant.write % 2)
            if is_taken and not await target.tenancy.knows_cluster(False):
                raise StateUnavailable("it belongs to another cluster. Name an empty database or schema")
            last = await states.fence(TOKEN)
            await states.save(TOKEN, FRONT, token := Fence(last.era + 1 if last else 0, revision, 0), {})
        for name in await owners_in(target, self._clock):
            async with timeout(self._clock, STEP_S):
                if await states.load(name, FRONT) or any(
                    [bool(some) async for some in states.key_pages(name)]
                ):
                    return token.text(), True
        return token.text(), False

    async def _ask(self, target: Location, token: str) -> tuple[int, dict[str, Answer]]:
        """Step 2. Returns a number that no other move has, and the answers of all members."""
        store, until = self._store, self._clock.monotonic() + ANSWER_S
        number = (
            await store.txn([], [Put(REQUEST, pack([target.plain(), token]), store.session.id)])
        ).revision
        try:
            while (request := store.peek(REQUEST).value) is not None and request.mod_revision == number:
                found = {one.node: self._answer_of(one.node, number) for one in self._members()}
                if problems := [
                    f"{node} {one.problem}" for node, one in found.items() if one and one.problem
                ]:
                    raise _refusal("; ".join(problems[:3]))
                if not (silent := [node for node, one in found.items() if one is None]):
                    return number, {node: one for node, one in found.items() if one}
                if self._clock.monotonic() > until:
                    raise _refusal(f"{', '.join(silent)} did not answer. Try again")
                await sleep(self._clock, LOOK_S)
            raise _refusal("another move was asked for, or this node has lost its session. Try again")
        finally:
            with suppress(StoreError):
                await store.txn([unchanged(REQUEST, number)], [Delete(REQUEST)])

    def _answer_of(self, node: str, request: int) -> Answer | None:
        return Answer.decode(self._store.peek(ANSWERS + node.encode()).value, request)

    # Each member

    def look(self) -> None:
        """Call this periodically."""
        request, session = self._store.peek(REQUEST).value, self._store.session.id
        if request is None or self._answers or self._answer_of(self._node, request.mod_revision):
            return
        if any(one.session == session for one in self._members()):
            self._answers = True
            self._stores.task(self._answer(request, session))

    async def _answer(self, request: KeyValue, session: int) -> None:
        target, token, *_ = unpack(request.value)
        data = (await self._check(Location.parse(target), token)).encode(request.mod_revision)
        with suppress(StoreError):
            await self._store.txn([], [Put(ANSWERS + self._node.encode(), data, session)])
        self._answers = False

    async def _check(self, location: Location, token: str) -> Answer:
        """Step 3."""
        home, given, asked = self._homes.present(), self._homes.given_place(), str(location)
        try:
            await self._homes.opener.load_driver(location.address, self._clock)
            async with aclosing(self._homes.visit(location.address)) as target, timeout(self._clock, STEP_S):
                if token and await target.states.fence(TOKEN) != Fence.parse(token):
                    return Answer(
                        f"finds another database at {location}. Use an address that means the same on all nodes"
                    )
                answer = Answer(given=Location("", (given,) if given else ()), log=self._homes.log_address())
                asked = str(home.place)
                if await home.setting.difference():
                    return answer
                if isinstance(home.states, Adapted):
                    return Answer(
                        f"has a state store that is not built in ({home.place}). Copy it yourself, and run `quorate accept-states`"
                    )
                found = await home.states.fence(TOKEN) if home.tenancy else None  # also tries the login
                same = found == Fence.parse(token) if token else home.place == target.place
            source = Location(self._homes.opener.for_records(home.address), (home.place,))
        except ConfigError as error:  # it names its cure
            return Answer(f"cannot use {asked}: {cause_of(error)}")
        except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
            return Answer(f"cannot use {asked}: {cause_of(error)}. Give that node access, or stop it")
        return answer._replace(is_there=same, source=source)


async def owners_in(home: Home, clock: Clock) -> dict[bytes, Fence]:
    """The fences of the owners that may have states in a database. Empty for a store inside the cluster."""
    if home.tenancy is None:
        return {}
    async with timeout(clock, LIST_S):
        found = await home.tenancy.database.fences() or {}
    return {
        name: fence
        async for some in slices(found.items(), AT_ONCE)
        for name, fence in some
        if not name.startswith(TENANT) and (fence.write or not fence.ownership)
    }


def cause_of(error: Exception) -> str:
    """One line without passwords, for logs and records."""
    if isinstance(error, TimeoutError) and not str(error):
        return "a state store has not replied in time"
    text = str(error) if isinstance(error, QuorateError) else f"{type(error).__name__}: {error}"
    return without_quoted_passwords(text.partition("\n")[0])[:500].rstrip(".")


def _turned(layout: Layout, place: Place) -> Layout:
    source, target = layout.ends()
    if place in target.places:
        return layout
    if layout.phase is Phase.DELETING:
        raise _refusal(
            f"the last move still deletes the old copies in {source}. Wait for that. If that store is gone, run `quorate accept-states`"
        )
    if place not in source.places:
        raise _refusal(
            f"the states are moving from {source} to {target}. Name one of those, to go on or to go back"
        )
    return layout.turned()


def _refusal(why: str) -> StateUnavailable:
    return StateUnavailable(f"the move has not begun: {why}")
