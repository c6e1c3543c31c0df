"""Lets functions, classes and types be renamed or moved, although stored records have their Python names.

No record is rewritten, so old and new nodes share a cluster, and a deploy can be rolled back.

* A loop or a job is found by the name of its singleton. Its node offers whichever class name the singleton's record has.
* A class takes the place of another when the program asks for one of its singletons: see `why_not_adopted`.
* For types, each program records what it exports. The next version compares that with its own exports (`declarations.py`).

A rename of a class or a type is recorded for good. Each node that exports one of its names then accepts the others too.

    sr/d<digest>            a `Declaration`; the latest `KEPT` stay
    sr/r<former>\\0<name>    empty
"""

import logging
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import Any

from quorate.consensus import Delete, Op, Put, Store, StoreError, Watch
from quorate.core import Codec, ConfigError, DecodeError, Exports, TooLarge, slices
from quorate.core.values.exports import class_part

from .declarations import Declaration, Pair, given_name, methods_of, renamed_types, synonyms
from .directory import Directory
from .keys import RENAMES, WANTS, encode_name, holds_singletons, is_partition
from .singleton_records import SingletonSpec, decode_spec

log = logging.getLogger("quorate.registry")

DECLARATIONS, PAIRS = RENAMES + b"d", RENAMES + b"r"
KEPT = 32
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
        self._seen: tuple[int, int] | None = None  # the session and the number of exports at the last `look`
        self._unwritten: list[Op] = []
        self._written: set[bytes] = (
            set()
        )  # in this session. A declaration that others have displaced stays away
        self._writing = False

    def open(self) -> None:
        self._watch = self._store.watch(RENAMES, lambda _: self._follow())

    def close(self) -> None:
        if self._watch is not None:
            self._watch.cancel()

    def look(self, *, records: bool) -> None:
        """Call this periodically, and when a session begins. A node that `records` also stores what it exports."""
        seen = self._store.session.id, len(self._exports.exported)
        if seen != self._seen:
            self._seen = seen
            self._written.clear()
            kinds = [kind for kind in self._exports.servers().values() if given_name(kind) is not None]
            self._functions = {encode_name(given_name(kind)): kind for kind in reversed(kinds)}
            self._follow()
        if records and self._unwritten and not self._writing:
            self._writing = True
            self._task(self._write())

    # Loops and jobs

    def kind_for(self, name: bytes, spec: SingletonSpec) -> str:
        """The name under which this node exports the class of a singleton."""
        function = self._functions.get(name)
        return self._exports.name_of(function) if function is not None and self._is_open(spec) else spec.kind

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
        """Whether the class in a singleton's record has no claim to it on this node."""
        recorded = self._exports.startable(spec.kind)
        return not spec.partitioned and (recorded is None or given_name(recorded) not in (None, spec.key))

    # Classes

    def are_one(self, former: str, kind: str) -> bool:
        """Whether these are names of one class, according to the recorded renames."""
        if former not in self._synonyms.get(kind, ()):
            return False
        return len({self._exports.startable(former), self._exports.startable(kind)} - {None}) < 2

    async def why_not_adopted(self, name: bytes, spec: SingletonSpec, kind: type | str) -> str | None:
        """The program asks for a singleton with another class. Record that as a rename, or return why it may be none."""
        if (given := given_name(kind)) is not None:
            return None if given == spec.key and self._is_open(spec) else "both claim the name"
        present = kind if isinstance(kind, str) else self._exports.known_as(kind)
        doubt = self._doubt(spec.kind, present, kind) or await self._rival(name, spec.kind, present)
        if doubt is None:
            await self._store.txn([], [_put((spec.kind, present))])
            log.warning(
                "the singleton %r was a %s, and is asked for as a %s. That counts as a rename, so its state is kept",
                *(spec.key, spec.kind, present),
            )
        await self._store.range(PAIRS)  # another node may have recorded it just now
        self._follow()
        return None if self.are_one(spec.kind, present) else doubt

    def _doubt(self, former: str, present: str, kind: type | str) -> str | None:
        members = self._directory.members.values()
        old = [one for one in members if former in one.exports]
        new = [one for one in members if present in one.exports]
        if "." not in former:
            return "the program has given that class a name of its own"
        if not self._directory.is_exported(present):
            return f"no node exports {present}"
        if self._exports.startable(former) is not None or any(one in new for one in old):
            return f"{former} is still in use"
        if old and new and {one.labels.roles for one in old}.isdisjoint(one.labels.roles for one in new):
            return f"nodes with other roles export {former}"
        before = self._methods(former)
        if before is None:
            return (
                f"{old[0].node} still exports {former}"
                if old and class_part(former) != class_part(present)
                else None
            )
        now = self._methods(present) if isinstance(kind, str) else methods_of(kind)
        return None if 2 * len(set(before).intersection(now or ())) >= len(before) else "their methods differ"

    def _methods(self, kind: str) -> Sequence[str] | None:
        return next(
            (one.classes[kind] for one in reversed(self._declarations.values()) if kind in one.classes), None
        )

    async def _rival(self, name: bytes, former: str, present: str) -> str | None:
        """A rename takes along all objects of a class. But it may have been split, and they may belong to another new class."""
        if class_part(former) == class_part(present):
            return None
        directory, used = self._directory, {present}
        for specs in (directory.wants.copy(), directory.partitioned.copy()):
            async for some in slices(specs.items(), SCANNED_AT_ONCE):
                used.update(
                    one.kind
                    for key, one in some
                    if key != name and not (is_partition(key) and holds_singletons(key))
                )
        if former not in used:
            return None
        used.update(*(self._synonyms.get(kind, ()) for kind in list(used)))
        versions = [*self._declarations.values(), Declaration.of(self._exports)]
        used.update(*(one.classes for one in versions if former in one.classes))
        beside = next((one.classes for one in reversed(versions) if present in one.classes), ())
        rivals = [kind for kind in beside if kind not in used and directory.is_exported(kind)]
        return f"its other objects may belong to {rivals[0]}" if rivals else None

    # The records

    def _follow(self) -> None:
        """Apply the recorded renames, and those of types that are about to be recorded."""
        if not self._store.session.id:  # the copy of the store may be old
            return
        self._read_declarations()
        keys = [item.key.removeprefix(PAIRS).decode() for item in self._store.peek_range(PAIRS).value]
        pairs = [key.partition("\0")[::2] for key in keys]
        self._synonyms = synonyms(pairs)
        self._export_classes()
        own = Declaration.of(self._exports)
        key = DECLARATIONS + blake2b(data := own.encode(), digest_size=16).digest()
        found = [
            pair
            for pair in renamed_types(self._before(key, own), own, self._exports.names())
            if pair not in pairs
        ]
        self._exports.follow_renames(
            synonyms([*pairs, *found]), [one.types for one in self._declarations.values()]
        )
        self._unwritten = list(map(_put, found))
        if own.classes and key not in self._declarations and key not in self._written:
            self._unwritten += [Put(key, data), *map(Delete, list(self._declarations)[: 1 - KEPT])]

    def _read_declarations(self) -> None:
        known, self._declarations = self._declarations, {}
        for item in sorted(self._store.peek_range(DECLARATIONS).value, key=lambda item: item.create_revision):
            with suppress(DecodeError):
                self._declarations[item.key] = known.get(item.key) or Declaration.decode(item.value)

    def _export_classes(self) -> None:
        servers = self._exports.servers()
        for name, kind in servers.items():
            group = self._synonyms.get(name, ())
            if group and all(servers.get(one, kind) is kind for one in group):
                with suppress(ConfigError):  # a type or a function has one of the names now
                    self._exports.export(kind, formerly=group)

    def _before(self, key: bytes, own: Declaration) -> list[Declaration]:
        """The earlier versions of this program: those with which it has a class in common."""
        names, keys = {*own.classes, *self._exports.servers()}, [*self._declarations, key]
        earlier = [self._declarations[one] for one in keys[: keys.index(key)]]
        return [one for one in earlier if not names.isdisjoint(one.classes)]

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
