"""`Entities`: all entities of one class, as `node.entities(Class)` returns them."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import aclosing, nullcontext
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, cast, overload

from quorate.core import ConfigError, DecodeError, NotCallable, method_name
from quorate.core.scheduling.output_gate import OUTPUT_GATE
from quorate.registry.errors import DoesNotStart, NotASingleton
from quorate.registry.objects.singleton import Singleton
from quorate.registry.questions import CONCURRENCY, PATIENCE_S
from quorate.registry.records.keys import (
    decode_name,
    encode_name,
    encode_prefix,
    entities_partition,
    entity_key,
    partition_of,
)
from quorate.registry.routing.messages import DELETE, ENTITY, IF_EXISTS, IMPORT
from quorate.registry.routing.router import EntityRef, Router

from .catalog import AT_ONCE, Catalog
from .contents import plain_state, typed_state
from .coverage import Coverage

S = TypeVar("S", bound=Singleton[Any])
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
P = ParamSpec("P")

SHOWN_BYTES = 4 * 1024 * 1024  # of a state


@dataclass(frozen=True, slots=True)
class EntityResult(Generic[R_co]):
    """The outcome of one call of `Entities.each`: the entity's key, and the `error` of the call, or None."""

    key: Any
    error: Exception | None
    _value: object = None

    @property
    def value(self) -> R_co:
        """What the method has returned. Raises `error` if the call has failed."""
        if self.error is not None:
            raise self.error
        return cast("R_co", self._value)

    def __repr__(self) -> str:
        outcome = f"value={self._value!r}" if self.error is None else f"error={self.error!r}"
        return f"EntityResult(key={self.key!r}, {outcome})"


@dataclass(frozen=True, slots=True)
class EntityInfo:
    """One entity, as `Entities.show` has found it.

    `owner` is the node that owns its partition. It is None during a takeover, and for an idle partition, until its next message.
    `fence` is None unless it is `running`. `state` is the last one that was saved, under
    the `state_version` in `version`: the checkpoint, or a dict with the values and tables of a `Durable`. Beyond 4 MiB, `omitted` counts
    the values and rows that are left out. If this node cannot decode the state, `error` says why, and `state` has only values that JSON has.
    A model is shown as it is stored: as plain data by the names of its fields, without empty tables.
    `reminders` has the next time of each one, by name. `also_stored` counts its "replies", "outbox", "marks", "reminders",
    "checkpoint" and "before_upgrade", where it has any.
    """

    key: Any
    partition: int
    owner: str | None
    running: bool
    fence: int | None
    state: Any
    version: int
    reminders: dict[str, datetime]
    omitted: int = 0
    error: str | None = None
    also_stored: dict[str, int] | None = field(default=None, compare=False)


class ExistingRef(EntityRef[Any]):
    """A reference whose calls do not create the entity: they raise `NotCallable`. The direct way would start it."""

    __slots__ = ()

    async def _call(self, method: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        kernel, name = self._kernel, method_name(method)
        content = self.key, name + IF_EXISTS, args, kwargs
        with nullcontext() if kernel.tracer is None else kernel.tracer.call(name, self) as trace:
            return await kernel.ask(self.pid, ENTITY, content, {}, self._timeout_s, trace)


class Entities(Generic[S]):
    """All entities of one class in the cluster: those that run, and those with a saved state or a reminder.

        chats = node.entities(Chat)
        async for key in chats.keys(prefix="user-"):
            print(key, await chats.show(key))

    * Only `each` starts entities, and only `import_state` creates one. This node need not export the class.
    * A listing is no snapshot. It has each entity once that exists from its beginning to its end, in no particular order.
    * If a partition has not answered for `timeout_s` seconds, a listing goes on with the others, and raises `IncompleteListing` at its end.
      Without a quorum, it raises `NoQuorum`.

    Saved replies to `Ref.once` count as a state for about twice `once_for_s`. A
    prefix matches only `str` keys. While its partition moves or is overloaded, a deleted entity may be listed until its outbox is done.

    If a `StateStore` lacks `entity_keys`, recording a key costs a write at an entity's first save and at its deletion. A
    partition stops recording for good when its keys pass 8 KiB, after `quorate accept-states`, or if it has states from
    before the record of keys began. Listings then raise `IncompleteListing`, but `show` and `delete` still work.
    """

    def __init__(
        self,
        catalog: Catalog,
        router: Router,
        identity: Callable[[], str],
        confirm: Callable[[str], Awaitable[str]],
        concurrency: int = CONCURRENCY,
        timeout_s: float = PATIENCE_S,
    ) -> None:
        """`identity()` is that of the class as far as this node knows. A message finds its way from there; a listing has to `confirm` it."""
        if type(concurrency) is not int or concurrency < 1:
            raise ConfigError(f"concurrency must be an int from 1 on, not {concurrency!r:.100}")
        if not isinstance(timeout_s, int | float) or not 0 < timeout_s < float("inf"):
            raise ConfigError(f"timeout_s must be a number of seconds above 0, not {timeout_s!r:.100}")
        self._catalog = catalog
        self._kernel, self._directory = catalog.site.kernel, catalog.site.directory
        self._runnable = catalog.site.runnable
        self._router = router
        self._identity = identity
        self._confirm = confirm
        self._concurrency = concurrency
        self._timeout_s = timeout_s

    def __repr__(self) -> str:
        return f"Entities({self._identity()})"

    def __aiter__(self) -> AsyncIterator[Any]:
        return self.keys()

    async def _coverage(self) -> Coverage:
        if (refusal := self._router.refusal) is not None:  # a renamed class would read as empty
            raise DoesNotStart(f"{self._kernel.name} is refused, so it cannot look at {self!r}: {refusal}")
        return Coverage(self._catalog, await self._confirm(self._identity()), self._timeout_s)

    async def keys(self, prefix: str = "") -> AsyncGenerator[Any, None]:
        """Iterate over the keys, which are fetched in pages. With a `prefix`, only over the `str` keys that begin with it."""
        found = 0
        async with aclosing(self._key_pages(prefix)) as pages:
            async for page in pages:
                for key in page:
                    yield key
                    found += 1
                    if found % AT_ONCE == 0:
                        await asyncio.sleep(0)

    async def _key_pages(self, prefix: str) -> AsyncGenerator[Iterator[Any], None]:
        """The keys, page by page. Their reader decodes them, in any thread."""
        encoded, coverage, found = encode_prefix(prefix), await self._coverage(), 0
        async with aclosing(coverage.pages(await coverage.partitions(), encoded)) as pages:
            async for _, page in pages:
                if page.keys:
                    yield map(decode_name, page.keys)
                    found += len(page.keys)
        coverage.require_complete(found)

    async def count(self, prefix: str = "") -> int:
        """The number of `keys`. The owners read all keys for it, but do not send them."""
        encoded, coverage = encode_prefix(prefix), await self._coverage()
        count, _ = await coverage.count(await coverage.partitions(), encoded)
        coverage.require_complete(count)
        return count

    async def show(self, key: object) -> EntityInfo | None:
        """Describe one entity without starting it, or return None if there is none. Raises `IncompleteListing`."""
        encoded, coverage = encode_name(key), await self._coverage()
        partition = entities_partition(coverage.kind, encoded)
        entity_key(partition, encoded)  # raises `TooLarge`
        look = await coverage.look(encoded, SHOWN_BYTES)
        if look is None:
            return None
        coverage.require_complete(1)
        if look.owner is None and self._directory.is_released(partition):
            self._catalog.site.warn_of_idle_partitions()
        self._runnable(coverage.kind)  # exports the types of its state
        try:
            (state, version), why = await typed_state(look, self._kernel.codec), None
        except (DecodeError, TypeError) as error:
            (state, version), why = await plain_state(look), str(error)
        reminders = {name: datetime.fromtimestamp(due, UTC) for name, _, due, *_ in look.reminders}
        number, fence = partition_of(coverage.kind, encoded).number, look.fence or None
        stored = state, version, reminders, look.omitted, why, look.also_stored
        return EntityInfo(key, number, look.owner, fence is not None, fence, *stored)

    async def delete(self, key: object) -> bool:
        """Delete the state and the reminders of an entity, and stop it. Returns False if there was no such entity.

        The deletion takes its turn among the entity's messages, as a call of `retire` would. An entity that does not run is not started, so
        its state need not be readable. A later message starts a new entity, with a higher fence. Its outbox is still delivered,
        but refused messages are kept for the operator. So are messages to itself that use its state.

        Raises `NotASingleton` if no running node exports the class, and the errors of a call. If their outcome is unknown, a part may
        be left: delete it again.
        """
        kind, encoded = self._identity(), encode_name(key)
        entity_key(name := entities_partition(kind, encoded), encoded)  # raises `TooLarge`
        if self._directory.up_to_date and not self._directory.is_exported(kind):
            raise NotASingleton(f"no running node exports {kind}, so nothing was deleted")
        ref = self._router.entity(name, encoded)
        if (gate := OUTPUT_GATE.get()) is not None:
            gate.calling(ref, self.delete, (), {})
        # Not `Ref.call`, whose direct way would start the entity.
        return bool(await self._kernel.ask(ref.pid, ENTITY, (encoded, DELETE, (), {}), {}, self._timeout_s))

    async def export_state(self, key: object) -> dict[str, Any] | None:
        """The line that `quorate entities --export --exact` prints for an entity, or None if there is none. Raises `IncompleteListing`."""
        from .lines import STATE_BYTES, line_of

        encoded, coverage = encode_name(key), await self._coverage()
        look = await coverage.look(encoded, STATE_BYTES)
        coverage.require_complete(1)
        return None if look is None else await line_of(coverage.kind, encoded, look)

    async def import_state(
        self, line: Mapping[str, Any], *, overwrite: bool = False, create: bool = False, dry_run: bool = False
    ) -> str:
        """Give a `Durable` entity the state in a line of an export, in one write. Returns "changed", "created" or "unchanged".

        It returns "repeated" and writes nothing if the line was imported before, and the state has changed since.
        A running entity is stopped for that. Its reminders, outbox and kept replies stay. A `dry_run` only checks.
        A state that has changed since the export needs `overwrite`, and an entity that does not exist needs `create`.

        Raises `ValueError` if the line is refused, which changes nothing. Also raises `NotASingleton` as `delete` does, and the errors of
        a call. If their outcome is unknown, import the line again.
        """
        from .lines import key_of, text_of

        kind, encoded, text = self._identity(), key_of(line), await text_of(line)
        entity_key(name := entities_partition(kind, encoded), encoded)  # raises `TooLarge`
        if (its := str(line.get("class", kind))) != kind and await self._confirm(its) != await self._confirm(
            kind
        ):
            raise ValueError(
                f'it is from the class {its:.200}, not {kind}. If that is intended, change its "class"'
            )
        self._require_importers(kind)
        ref, order = self._router.entity(name, encoded), (text, overwrite, create, dry_run)
        if (gate := OUTPUT_GATE.get()) is not None:
            gate.calling(ref, self.import_state, (), {})
        outcome, why = await self._kernel.ask(
            ref.pid, ENTITY, (encoded, IMPORT, order, {}), {}, self._timeout_s
        )
        if why:
            raise ValueError(why)
        return str(outcome)

    def _require_importers(self, kind: str) -> None:
        if self._directory.up_to_date and not self._directory.is_exported(kind):
            raise NotASingleton(f"no running node exports {kind}, so nothing was imported")

    @overload
    def each(
        self,
        method: Callable[Concatenate[S, P], Coroutine[Any, Any, R]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncGenerator[EntityResult[R], None]: ...
    @overload
    def each(
        self, method: Callable[Concatenate[S, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncGenerator[EntityResult[R], None]: ...
    async def each(
        self, method: Callable[Concatenate[S, P], Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncGenerator[EntityResult[Any], None]:
        """Call a method of each entity, and iterate over the outcomes as they arrive. That starts the entities that do not run.

            async for one in node.entities(Chat).each(Chat.length):
                print(one.key, one.error or one.value)

        At most `concurrency` calls are in progress, each for at most `timeout_s` seconds. Calls begin only while the caller iterates.
        A key whose entity no longer exists when the call's turn comes is skipped.
        """
        async with aclosing(self._result_batches(method, args, kwargs, limit=1)) as batches:
            async for (result,) in batches:
                yield result

    async def _result_batches(
        self,
        method: Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        limit: int = AT_ONCE,
    ) -> AsyncGenerator[list[EntityResult[Any]], None]:
        """The outcomes of `each`, with up to `limit` that have arrived in one list. No call begins while a list is read."""
        method_name(method)  # raises `TypeError`
        if (gate := OUTPUT_GATE.get()) is not None:
            gate.calling(self, method, (), {})
        coverage, loop, found = await self._coverage(), self._kernel.loop, 0
        calls: dict[asyncio.Task[EntityResult[Any] | None], None] = {}
        ended: asyncio.Queue[asyncio.Task[EntityResult[Any] | None]] = asyncio.Queue()

        async def call(key: bytes) -> EntityResult[Any] | None:
            proxy = self._router.proxy(entities_partition(coverage.kind, key))
            ref = ExistingRef(proxy, self._timeout_s, key)
            try:
                return EntityResult(decode_name(key), None, await ref.call(method, *args, **kwargs))
            except Exception as error:  # noqa: BLE001 -- whatever the method raises for its caller
                is_gone = isinstance(error, NotCallable) and error.reason == "no entity"
                return None if is_gone else EntityResult(decode_name(key), error)

        async def next_results() -> list[EntityResult[Any]]:
            tasks = [await ended.get()]
            while len(tasks) < limit and not ended.empty():
                tasks.append(ended.get_nowait())
            for task in tasks:
                del calls[task]
            return [result for task in tasks if (result := task.result())]

        try:
            async with aclosing(coverage.pages(await coverage.partitions(), b"")) as pages:
                async for _, page in pages:
                    for key in page.keys:
                        if len(calls) >= self._concurrency and (results := await next_results()):
                            yield results
                        calls[task := loop.create_task(call(key))] = None
                        task.add_done_callback(ended.put_nowait)
                        found += 1
            while calls:
                if results := await next_results():
                    yield results
        finally:
            for task in calls:
                task.cancel()
        coverage.require_complete(found)
