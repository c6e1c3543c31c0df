"""Lets functions, classes and types be renamed or moved, although stored records have their Python names.

No record is rewritten, so old and new nodes share a cluster, and a deploy can be rolled back.

* A loop or a job runs only under its own name. It takes that singleton from any other function, and never from a class.
* Each program records what it exports. A class or a type that the next version has unchanged, but for its name, is a
  successor (`declarations.py`). Anything else needs `formerly`.
* A class succeeds another only when no node exports that any more, and never if both have entities. The program must also have
  asked for one of the old singletons, unless the class was only moved, and has no objects of its own.

A rename of a class or a type is recorded for good. Each node that exports one of its names then accepts the others too.

    sr/d<digest>            a `Declaration`; the latest `KEPT` stay
    sr/r<former>\\0<name>    empty
"""

import logging
import math
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from quorate.consensus import Delete, Op, Put, Store, StoreError, Watch
from quorate.core import Codec, ConfigError, DecodeError, Exports, TooLarge, slices
from quorate.core.values.exports import class_part

from . import capabilities
from .declarations import FUNCTION, Declaration, Pair, given_name, renamed_classes, renamed_types, synonyms
from .directory import Directory
from .keys import RENAMES, WANTS, encode_name, holds_singletons, identity_key, is_partition
from .singleton_records import SingletonSpec, decode_spec

log = logging.getLogger("quorate.registry")

DECLARATIONS, PAIRS = RENAMES + b"d", RENAMES + b"r"
KEPT = 32
RIVALS_S = 300.0  # two functions that share a name for so long are hardly a rolling deploy
WRITTEN_AT_ONCE, SCANNED_AT_ONCE = 100, 1000


class Renames:
    """The renames that one node knows. It adds their names to its `exports`."""

    def __init__(
        self,
        store: Store,
        directory: Directory,
        exports: Exports,
        task: Callable[[Coroutine[Any, Any, None]], object],
    ) -> None:
        self._store = store
        self._directory = directory
        self._exports = exports
        self._task = task
        self._watch: Watch | None = None
        self._functions: dict[bytes, type] = {}  # by the encoded name of their singleton
        self._synonyms: dict[str, list[str]] = {}
        self._declarations: dict[bytes, Declaration] = {}  # by key, the oldest first
        self._own = Declaration({}, {})
        self._matched: Declaration | None = None  # `_own`, once stored. Newer code may then overwrite it
        self._decoded: dict[bytes, Declaration] = {}  # by their encoding
        self._moved: list[Pair] = []  # classes of this node that are not recorded as moved
        self._asked: set[Pair] = set()  # the old class serves this node's calls until the rename is recorded
        self._tried: set[Pair] = set()
        self._rivals: dict[bytes, float] = {}  # by singleton: when to warn
        self._seen: tuple[int, int] | None = None  # the session and the number of exports at the last `look`
        self._unwritten: list[Op] = []
        self._written: set[bytes] = set()  # in this session, so a displaced declaration stays away
        self._writing = False

    def open(self) -> None:
        self._watch = self._store.watch(RENAMES, lambda _: self._follow())

    def close(self) -> None:
        if self._watch is not None:
            self._watch.cancel()

    def look(self, now: float, *, records: bool) -> None:
        """Call this periodically, and when a session begins. A node that `records` also stores what it exports."""
        self._read_exports()
        if records and self._unwritten and not self._writing:
            self._writing = True
            self._task(self._write())
        if self._directory.up_to_date:
            self._warn_of_rivals(now)
            for pair in sorted(self._asked.union(self._moved) - self._tried):
                if self._store.session.valid() and not self._directory.is_exported(pair[0]):
                    self._tried.add(pair)
                    self._task(self._succeed(pair))

    # Loops and jobs

    def kind_for(self, name: bytes, spec: SingletonSpec) -> str:
        """The name under which this node exports the class of a singleton. Empty if that is the function of another one."""
        if (function := self._functions.get(name)) is not None and self._is_open(spec):
            return self._exports.name_of(function)
        given = given_name(self._exports.startable(spec.kind))
        return spec.kind if given is None or encode_name(given) == name else ""

    def adopted(self) -> set[str]:
        """The class names in the records of this node's loops and jobs."""
        specs = map(self._directory.wants.get, self._functions)
        return {spec.kind for spec in specs if spec is not None and self._is_open(spec)}

    def kind_to_record(self, name: bytes, kind: str) -> str:
        """The class name for a new singleton. If another loop's function had that name, old nodes would run the wrong one."""
        if name not in self._functions:
            return kind
        reused = False
        for other in self._functions.keys() - {name}:
            if (item := self._store.peek(WANTS + other).value) is not None:  # the directory may lack it yet
                with suppress(DecodeError):
                    reused |= decode_spec(Codec(), item).kind == kind
        return f"{kind} ({given_name(self._functions[name])!r})" if reused else kind

    def _is_open(self, spec: SingletonSpec) -> bool:
        """Whether a singleton's record names a function that has no claim to it on this node."""
        if (recorded := self._exports.startable(spec.kind)) is not None:
            return given_name(recorded) not in (None, spec.key)
        kind, versions = spec.kind.removesuffix(f" ({spec.key!r})"), self._declarations.values()
        if spec.partitioned or any(kind in one.classes for one in versions):
            return False
        if any(one.classes.get(repr(spec.key)) == [FUNCTION, kind] for one in versions):
            return True
        # Releases before 0.4.0 declare nothing, so only the form of the name is left to go by.
        in_use = any(
            kind in one.exports and not one.can(capabilities.DECLARATIONS)
            for one in self._directory.members.values()
        )
        return not in_use and (kind == spec.key or "." in kind) and not class_part(kind)

    def _warn_of_rivals(self, now: float) -> None:
        before, self._rivals = self._rivals, {}
        for name, function in self._functions.items():
            spec, own = self._directory.wants.get(name), self._exports.name_of(function)
            if spec is None or spec.kind == own:
                continue
            members = self._directory.members.values()
            if nodes := [one.node for one in members if spec.kind in one.exports and own not in one.exports]:
                self._rivals[name] = before.get(name, now + RIVALS_S)
                if now >= self._rivals[name]:
                    self._rivals[name] = math.inf
                    log.warning(
                        "%s has the name %r, which %s uses for other code (recorded as %s), so only one of them runs. "
                        "Unless a deploy is replacing one with the other, give each a name of its own",
                        *(own, spec.key, nodes[0], spec.kind),
                    )

    # Classes

    def are_one(self, former: str, kind: str) -> bool:
        """Whether these are names of one class."""
        if former not in self._synonyms.get(kind, ()):
            return (former, kind) in self._asked and self._directory.is_exported(former)
        return len({self._exports.startable(former), self._exports.startable(kind)} - {None}) < 2

    async def why_not_adopted(self, spec: SingletonSpec, kind: type | str) -> str | None:
        """The program asks for a singleton with another class. Accept that as a rename, or return why it may be none."""
        await self._store.range(RENAMES)  # another node may have written just now
        self._read_exports()
        self._follow()
        if (given := given_name(kind)) is not None:
            return None if given == spec.key and self._is_open(spec) else "both claim the name"
        present = kind if isinstance(kind, str) else self._exports.known_as(kind)
        if self.are_one(spec.kind, present):
            return None
        names, versions = (
            self._synonyms.get(spec.kind, [spec.kind]),
            [*self._declarations.values(), self._own],
        )
        latest = next((one for one in reversed(versions) if present in one.classes), None)
        if latest is None or not self._directory.is_exported(present):
            return f"no node exports {present}"
        if spec.kind in latest.classes or self._exports.startable(spec.kind) is not None:
            return f"{spec.kind} is still in use"
        unchanged = any(former in names and name == present for former, name in self._successions(latest))
        if not unchanged and not self._had_formerly(spec.kind, present):
            return "only a class without name= is followed, if the deploy leaves its code unchanged and removes no other export"
        members = self._directory.members.values()
        old, new = (
            {one.labels.roles for one in members if name in one.exports} for name in (spec.kind, present)
        )
        if old and new and old.isdisjoint(new):
            return f"nodes with other roles export {spec.kind}"
        return await self._why_not_succeeded((spec.kind, present), asked=True)

    def _had_formerly(self, *names: str) -> bool:
        """Whether a deploy has exported one class under these names, and so has given them one identity."""
        items = {name: self._store.peek(identity_key(name)).value for name in names}
        return len({name if item is None else item.value.decode() for name, item in items.items()}) == 1

    def _successions(self, present: Declaration) -> list[Pair]:
        """The classes of earlier versions whose code a version has under another name."""
        versions = self._declarations.values()
        claimed = self._names_in(present)
        pairs = [
            pair for one in self._before(present) for pair in renamed_classes(one, present, claimed) or ()
        ]
        return [pair for pair in pairs if not any(set(pair) <= one.classes.keys() for one in versions)]

    async def _succeed(self, pair: Pair) -> None:
        try:
            if (why := await self._why_not_succeeded(pair, asked=pair in self._asked)) is not None:
                log.warning(
                    "no node exports %s. %s has the same code, but does not replace it, because %s. If it should, export it "
                    "with formerly=[%r]",
                    *(*pair, why, pair[0]),
                )
                return
        except StoreError as error:
            log.info("cannot record that %s is now %s yet, will retry: %s", *pair, error)
        self._tried.discard(pair)

    async def _why_not_succeeded(self, pair: Pair, *, asked: bool) -> str | None:
        """Record the rename of a class, unless its objects speak against it. If the old class still runs, `look` does it later."""
        (former, present), (singletons, entities) = pair, await self._classes_in_use()
        if present in entities and not entities.isdisjoint(self._synonyms.get(former, [former])):
            return "both classes have entities"
        if not asked and present in singletons | entities:
            return "it has objects of its own"
        if not asked and singletons.isdisjoint(self._synonyms.get(former, [former])):
            return "the old class has no singletons"
        if asked:
            self._asked.add(pair)
        if not self._directory.is_exported(former):
            await self._store.txn([], [_put(pair)])
            log.warning("the class %s counts as renamed or moved, so its objects run as %s", *pair)
            await self._store.range(PAIRS)
        self._follow()
        return None

    async def _classes_in_use(self) -> tuple[set[str], set[str]]:
        """The names of the classes that have singletons, and of those that have entities."""
        singletons, entities = set[str](), set(self._directory.released_kinds)
        async for some in slices(self._directory.wants.copy().items(), SCANNED_AT_ONCE):
            for name, spec in some:
                (entities if is_partition(name) and not holds_singletons(name) else singletons).add(spec.kind)
        return singletons, entities

    # The records

    def _read_exports(self) -> None:
        seen = self._store.session.id, len(self._exports.exported)
        if seen != self._seen:
            self._seen = seen
            self._written.clear()
            self._own = Declaration.of(self._exports)
            kinds = [kind for kind in self._exports.servers().values() if given_name(kind) is not None]
            self._functions = {encode_name(given_name(kind)): kind for kind in reversed(kinds)}
            self._follow()

    def _follow(self) -> None:
        """Apply the recorded renames, and those of types that are about to be recorded."""
        if not self._store.session.id:  # the copy of the store may be old
            return
        self._read_declarations()
        keys = [item.key.removeprefix(PAIRS).decode() for item in self._store.peek_range(PAIRS).value]
        pairs = [(one, other) for one, _, other in (key.partition("\0") for key in keys)]
        self._synonyms = synonyms(pairs)
        self._export_classes()
        own, key = self._own, DECLARATIONS + self._own.key()
        self._asked.difference_update(pairs)
        self._moved = [
            (former, name)
            for former, name in self._successions(own)
            if class_part(former) == class_part(name) != ""
        ]
        names = self._names_in(own)
        shared = names.union(former for former, _ in self._asked)
        earlier = [
            one
            for one in self._before(own)
            if not shared.isdisjoint(one.classes) and renamed_classes(one, own, names) is not None
        ]
        found = [pair for pair in renamed_types(earlier, own, self._exports.names()) if pair not in pairs]
        self._exports.follow_renames(
            synonyms([*pairs, *found]), [one.types for one in self._declarations.values()]
        )
        self._unwritten = list(map(_put, found))
        if self._declarations.get(key) == own:
            self._matched = own
        elif (
            own.classes
            and key not in self._written
            and not (key in self._declarations and self._matched is own)
        ):
            others = [one for one in self._declarations if one != key]
            self._unwritten += [Put(key, own.encode()), *map(Delete, others[: 1 - KEPT])]

    def _read_declarations(self) -> None:
        known, self._decoded, self._declarations = self._decoded, {}, {}
        for item in sorted(self._store.peek_range(DECLARATIONS).value, key=lambda item: item.create_revision):
            with suppress(DecodeError):
                self._decoded[item.value] = known.get(item.value) or Declaration.decode(item.value)
                self._declarations[item.key] = self._decoded[item.value]

    def _export_classes(self) -> None:
        servers = self._exports.servers()
        for name, kind in servers.items():
            group = self._synonyms.get(name, ())
            if group and all(servers.get(one, kind) is kind for one in group):
                with suppress(ConfigError):  # a type or a function has one of the names now
                    self._exports.export(kind, formerly=group)

    def _before(self, version: Declaration) -> list[Declaration]:
        """The declarations of all programs that are older than this one."""
        keys = [*self._declarations, key := DECLARATIONS + version.key()]
        return [self._declarations[one] for one in keys[: keys.index(key)]]

    def _names_in(self, version: Declaration) -> set[str]:
        """The present and the known former names of the classes of a version."""
        names = {one for name in version.classes for one in self._synonyms.get(name, [name])}
        return names.union(self._exports.servers() if version is self._own else ())

    async def _write(self) -> None:
        try:
            while some := self._unwritten[:WRITTEN_AT_ONCE]:
                await self._store.txn([], some)
                self._written.update(op.key for op in some)
                self._unwritten = [op for op in self._unwritten if op not in some]
                for op in some:
                    if op.key.startswith(PAIRS):
                        names = op.key.removeprefix(PAIRS).decode().split("\0")
                        log.warning(
                            "the type %s counts as renamed or moved, so its values are read as %s", *names
                        )
        except TooLarge as error:
            self._unwritten = []
            log.warning(
                "cannot record the exports of this node, so a renamed type needs `formerly`: %s", error
            )
        except StoreError as error:
            log.info("cannot record the exports of this node yet, will retry: %s", error)
        finally:
            self._writing = False


def _put(pair: Pair) -> Put:
    return Put(PAIRS + "\0".join(pair).encode(), b"")
