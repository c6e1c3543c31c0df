"""The deploy of a `sim_test`: rolls the new version out and back, and judges what that does to the objects.

Faults also make starts fail and drop states. So only what no failure of the cluster explains counts against a version.
Without a rollback, the old version need not read the new one's states. It still meets them while a fault keeps the new nodes away.
"""

import asyncio
import inspect
import logging
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from quorate.core import ConfigError, DecodeError, Exports, NotCallable, RemoteError, Request
from quorate.core.distribution.remote_reply import RemoteReply
from quorate.core.runtime.signatures import signature
from quorate.core.values.exports import is_pool
from quorate.jepsen_like.coverage import VersionMoves
from quorate.jepsen_like.observers import ShardObserver, site_of
from quorate.jepsen_like.simulation import SimEvent, Simulation
from quorate.jepsen_like.testing.cluster_errors import is_cluster_error
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads import Outcome
from quorate.jepsen_like.workloads.deploys import NEW, OLD, Deploy
from quorate.jepsen_like.workloads.rollout import STEPS, Release, Rollout
from quorate.monitoring.troubles import list_troubles
from quorate.node import Node
from quorate.registry import DoesNotStart
from quorate.registry.records.failures import Address
from quorate.registry.records.state_events import WHY_DROPPED, Drop
from quorate.registry.records.troubles import DROP, OUTBOX, REMINDER, REPEATED, stored_text
from quorate.registry.singletons.inbox import Routed
from quorate.registry.singletons.shards.activation import Activation
from quorate.registry.singletons.shards.message import Message
from quorate.registry.singletons.shards.site import Site

from .mistakes import require_list
from .outcomes import explain_error
from .type_names import require_same_names

OLD_VERSION, NEW_VERSION = "1", "2"
OTHER = {OLD_VERSION: NEW_VERSION, NEW_VERSION: OLD_VERSION}
LOOK_S = 0.25
_NEVER_BY_FAULTS = (Drop.UNSAVABLE, Drop.SET_ASIDE)
_BY_ERRORS = (Drop.CRASH, Drop.HAND_OVER)
_CANNOT_TAKE = ("cannot call", "argument", "no public method")  # in the error of a reminder or an outbox

ClassVersion = tuple[str, str]  # the exported name of a class, and a version


@dataclass(frozen=True, slots=True)
class Upgrade:
    """The exports of the new version, and whether the deploy ends with a rollback."""

    exports: Sequence[Any]
    rollback: bool = True


def upgrade_of(exports: Sequence[Any], upgrade_to: Sequence[Any] | None, rollback: bool) -> Upgrade | None:
    """Check these arguments of `sim_test`. Raises `ConfigError`."""
    if not isinstance(rollback, bool):
        raise ConfigError(f"rollback must be True or False, not {rollback!r:.80}")
    if upgrade_to is None:
        if not rollback:
            raise ConfigError("rollback=False needs upgrade_to, the exports of the new version")
        return None
    require_list("upgrade_to", upgrade_to)
    if not upgrade_to:
        raise ConfigError("upgrade_to is empty: list all exports of the new version, also the unchanged ones")
    try:
        new = _exported(upgrade_to)
    except ConfigError as error:
        raise ConfigError(f"upgrade_to: {error}") from None
    require_same_names(_exported(exports), new)
    return Upgrade(tuple(upgrade_to), rollback)


def _exported(things: Sequence[Any]) -> Exports:
    exports = Exports()
    for thing in sorted(things, key=lambda one: not is_pool(one)):  # plain functions need a pool
        exports.export(thing)
    return exports


class Rehearsal:
    """That of one seed. Create it while all nodes run `exports` as `OLD_VERSION`."""

    def __init__(self, sim: Simulation, exports: Sequence[Any], upgrade: Upgrade) -> None:
        deploy = Deploy(sim.tape.stream("canary").random(), rolls=True, rolls_back=upgrade.rollback)
        releases = {OLD: Release(OLD_VERSION, exports), NEW: Release(NEW_VERSION, upgrade.exports)}
        self.rollout = Rollout(sim, deploy, releases)
        self._sim = sim
        self._seen = _Seen(
            {one.version: _exported(one.exports).servers() for one in releases.values()}, upgrade.rollback
        )
        self._observers: list[_Observer] = []  # one for each process, in the order of their starts
        sim.on_event(self._happened)
        for name in filter(sim.ready, sim.names):
            self._observe(name)

    async def run(self, time_s: float) -> None:
        """Return when the deploy is over."""
        looking = asyncio.create_task(self._keep_looking(), name="deploy's witness")
        logger, handler = logging.getLogger("quorate"), _FailedHandOvers(self._seen)
        logger.addHandler(handler)
        try:
            await self.rollout.run(time_s)
            if looking.done():  # it ends only with an error
                await looking
        finally:
            looking.cancel()
            logger.removeHandler(handler)

    def explain(self, error: Exception) -> Outcome | None:
        """`Explain` for the test's operations."""
        if _is_raised(error, DoesNotStart):
            self._look()
            if self._seen.has_excused_start and not self._seen.failed_starts:
                return "fail" if isinstance(error, DoesNotStart) else "info", {"error": "DoesNotStart"}
        return explain_error(error)

    def moves(self) -> dict[str, VersionMoves]:
        """Return, by class, how often an object has gone from one version to the other."""
        moves, names = self._seen.moves, sorted({name for name, _ in self._seen.started})
        return {name: VersionMoves(moves[name, NEW_VERSION], moves[name, OLD_VERSION]) for name in names}

    def verdict(self, error: BaseException | None, doubts: Sequence[str]) -> Verdict:
        """`error` is that of the test. With one, a single failed start is reported, as its likely cause."""
        seen = self._seen
        problems = [
            f"{name} does not start on version {version}, in a deploy from version 1 to 2: {errors[-1]}"
            + self._hint(name, version, errors[-1])
            for (name, version), errors in seen.failed_starts.items()
            if len(errors) >= REPEATED or error is not None
        ]
        problems += seen.refusals.values()
        problems += dict.fromkeys(text for one in self._observers for text in one.drops())
        problems += self._left_behind()
        if error is not None:
            problems.append(self._describe(error))
        return judge("deploy", problems, 1, "a deploy from version 1 to 2", doubts=doubts)

    def _hint(self, name: str, version: str, error: str) -> str:
        """Return the cure for a failed start, if a raised `state_version` explains it."""
        old, new = (
            getattr(self._seen.classes[one].get(name), "state_version", 0)
            for one in (OLD_VERSION, NEW_VERSION)
        )
        if version == OLD_VERSION and new > old and DecodeError.__name__ in error:
            return f". Version 2 raises state_version to {new}. If this release need not be rolled back, pass rollback=False"
        return ""

    def _describe(self, error: BaseException) -> str:
        what = "a call was refused" if _is_raised(error, NotCallable) else "the test failed"
        if not self.rollout.step:
            return f"{what} before the deploy: all nodes had version {OLD_VERSION}"
        when = "after" if self.rollout.is_over else "during"
        versions = ", ".join(f"{node} had version {one}" for node, one in self.rollout.versions().items())
        return f"{what} {when} {STEPS[self.rollout.step]}: {versions}"

    def _left_behind(self) -> Iterator[str]:
        """Name the classes that had objects, and that the new version knows under no name."""
        new = [one for one in self._observers if one.version == NEW_VERSION]
        for name, version in self._seen.started:
            if version == OLD_VERSION and new and not any(one.runs(name) for one in new):
                yield (
                    f"{name} has objects on version 1, but version 2 exports no class of that name, so their states are "
                    f"left behind. If you have renamed it, keep name={name!r}, or export it with formerly=[{name!r}]. "
                    "If you have deleted it, leave it out of the test"
                )

    async def _keep_looking(self) -> None:
        while True:
            await self._sim.run_for(LOOK_S)
            self._look()

    def _look(self) -> None:
        latest = {one.name: one for one in self._observers}
        versions = {self._sim.full(name): version for name, version in self.rollout.versions().items()}
        for name in filter(self._sim.ready, latest):
            latest[name].look(versions)

    def _happened(self, event: SimEvent) -> None:
        if event.kind == "ready" and self._sim.ready(event.node):
            self._observe(event.node)

    def _observe(self, name: str) -> None:
        node = self._sim.node(name)
        self._observers.append(_Observer(name, node, self._seen))
        node.lowlevel.kernel.on_refusal = partial(self._refused, node.version)

    def _refused(self, version: str, caller: object, method: str, error: NotCallable) -> None:
        """Note what no `_Observer` sees. The sender of a cast to a plain process is unknown, so any node may be it."""
        if (isinstance(caller, Message) and method.isidentifier()) or not _does_not_fit(method, error):
            return
        versions = {self._sim.full(name): one for name, one in self.rollout.versions().items()}
        senders = versions.values() if caller is None else [versions.get(_node_of(caller))]
        if OTHER[version] in senders:
            text = f"version {version} cannot take a call of version {OTHER[version]}: {error}"
            self._seen.refusals.setdefault((version, method), text)


class _Seen:
    """What the observers of all processes have seen. `classes` are by version and exported name."""

    def __init__(self, classes: dict[str, dict[str, type[Any]]], rolls_back: bool) -> None:
        self.classes = classes
        self.started: dict[ClassVersion, None] = {}
        self.moves: Counter[ClassVersion] = Counter()  # to that version
        self.failed_starts: dict[ClassVersion, list[str]] = {}  # their errors
        self.has_excused_start = False
        self.own_errors: dict[
            tuple[Site, str], str
        ] = {}  # by process and class: the last that has ended an object
        self.refusals: dict[tuple[str, str], str] = {}  # by class or version, and method
        self.stored_failures: set[tuple[bytes, str, int]] = (
            set()
        )  # shard, node and try: those that were counted
        self._rolls_back = rolls_back
        self._last_versions: dict[Address, str] = {}

    def starts(self, name: str, version: str, address: Address) -> None:
        self.started[name, version] = None
        if self._last_versions.get(address, version) != version:
            self.moves[name, version] += 1
        self._last_versions[address] = version

    def start_failed(self, name: str, version: str, error: str) -> None:
        if version == OLD_VERSION and not self._rolls_back and DecodeError.__name__ in error:
            self.has_excused_start = True
        else:
            self.failed_starts.setdefault((name, version), []).append(error)


class _Observer(ShardObserver):
    """Watches the objects of one process of the node `name`."""

    def __init__(self, name: str, node: Node, seen: _Seen) -> None:
        self.name, self.version = name, node.version
        self._site = site_of(node)
        self._seen = seen
        self.join(node)

    def runs(self, name: str) -> bool:
        """Whether the node has a class for objects that were created under this name."""
        return name in self._site.node.exports.servers() or name in self._site.renames.adopted()

    def arrived(self, shard: bytes, message: Message) -> None:
        super().arrived(shard, message)
        name, request, other = self._site.class_of(shard), message.request, OTHER[self.version]
        here, there = (self._seen.classes[version].get(name) for version in (self.version, other))
        if here is None or there is None or (why := _why_not(here, request)) is None:
            return
        if _why_not(there, request) is None:
            self._seen.refusals[name, request.method] = (
                f"{name}.{request.method} on version {self.version} cannot take a call of version {other}: {why}"
            )

    def starts(self, one: Activation, state: object) -> None:
        super().starts(one, state)
        shard = one.shard.lease.name
        self._seen.starts(self._site.class_of(shard), self.version, (shard, one.key))

    def stops(self, one: Activation, reason: object) -> None:
        super().stops(one, reason)
        name = self._site.class_of(one.shard.lease.name)
        if _is_own(one.error):
            assert isinstance(one.error, Exception)
            self._seen.start_failed(name, self.version, stored_text(one.error))
        elif _is_own(reason):
            assert isinstance(reason, Exception)
            self._seen.own_errors[self._site, name] = stored_text(reason)

    def look(self, versions: dict[str, str]) -> None:
        """Note what no listener hears of: checkpoints that cannot be read, and stored messages that cannot be delivered."""
        site, seen = self._site, self._seen
        for shard, failure in site.directory.failures.items():
            key = shard, failure.node, failure.tries
            is_new = key not in seen.stored_failures and failure.node in versions
            if is_new and DecodeError.__name__ in failure.error:
                seen.stored_failures.add(key)
                seen.start_failed(site.class_of(shard), versions[failure.node], failure.error)
        for trouble in list_troubles(site.store, site.directory, None):
            if trouble["kind"] in (OUTBOX, REMINDER) and _is_refusal(trouble):
                seen.refusals[trouble["class"], trouble["method"]] = (
                    f"{trouble['title']}, in a deploy from version 1 to 2: {trouble['error']}"
                )

    def drops(self) -> Iterator[str]:
        for kind, name, reason in self._site.failures.groups:
            error = self._seen.own_errors.get((self._site, name)) if reason in _BY_ERRORS else None
            if kind == DROP and (reason in _NEVER_BY_FAULTS or error):
                why = ": ".join(filter(None, (WHY_DROPPED[Drop(reason)], error)))
                yield f"a state of {name} was dropped on version {self.version}, in a deploy from version 1 to 2: {why}"


class _FailedHandOvers(logging.Handler):
    """Notes the errors of `hand_over`. An entity stops without that error, so only the log has it."""

    def __init__(self, seen: _Seen) -> None:
        super().__init__(logging.ERROR)
        self._seen = seen

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        if error is None or not _is_own(error):
            return
        for one in record.args or ():
            if isinstance(one, Activation):
                site = one.shard.site
                self._seen.own_errors[site, site.class_of(one.shard.lease.name)] = stored_text(error)


def _is_own(error: object) -> bool:
    """Whether this is an exception that no fault explains."""
    return isinstance(error, Exception) and not (is_cluster_error(error) or isinstance(error, TimeoutError))


def _is_raised(error: BaseException, kind: type[Exception]) -> bool:
    """Whether an operation or its callee has raised an error of this kind."""
    in_callee = isinstance(error, RemoteError) and error.type_name.endswith(f".{kind.__name__}")
    return in_callee or isinstance(error, kind)


def _node_of(caller: object) -> str:
    """The name of a caller's node. Empty for one that has called without a link or a router."""
    match caller:
        case RemoteReply():
            return caller.node
        case Routed():
            return caller.envelope.router.node
        case Message():
            return _node_of(caller.caller)
        case _:
            return ""


def _does_not_fit(method: str, error: NotCallable) -> bool:
    """Whether the method or its arguments are the cause. Quorate's own variants of a method have other characters, and may be missing."""
    if error.reason == "no method":
        return method.isidentifier()
    return not method or (error.reason is None and str(error).endswith("; nothing happened"))


def _is_refusal(trouble: dict[str, Any]) -> bool:
    is_not_callable = "NotCallable" in trouble["brief"] or trouble["brief"].startswith("cannot call")
    return is_not_callable and any(words in trouble["error"] for words in _CANNOT_TAKE)


def _why_not(kind: type[Any], request: Request) -> str | None:
    """Return why a class cannot take a call, or None if it can."""
    method = getattr(kind, request.method, None)
    if not inspect.isfunction(method):
        return "it has no such method"
    try:
        signature(method).bind(None, *request.args, **request.kwargs)
    except TypeError as error:
        return str(error)
    return None
