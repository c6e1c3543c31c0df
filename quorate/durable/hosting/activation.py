"""The activation of an object whose class is a `Durable`, or was one. It adds outboxes, imports and dormant lives to the registry's."""

from contextlib import suppress
from contextvars import Context
from typing import Any, Protocol

from quorate.consensus import StoreError, Watch
from quorate.core import CallRejected, NoProcess, NotCallable, QuorateError
from quorate.core.processes.refusals import NO_ENTITY
from quorate.core.scheduling.pause import Pause
from quorate.durable.objects.outbox_methods import suits_dormant
from quorate.durable.objects.runtime import DurableRuntime
from quorate.durable.outbox.mail import Mail
from quorate.durable.outbox.post import Post, can_save
from quorate.durable.outbox.receiver import Receiver
from quorate.durable.reminders.moves import empty_former_state
from quorate.durable.reminders.shared_reminders import Reminders
from quorate.durable.stores.owned import Owned
from quorate.durable.stores.records import SETTING
from quorate.registry.errors import StateUnavailable
from quorate.registry.records.keys import CHECKPOINTS, HAS_HINTS, IN_USE, RELEASES, STORED, WANTS, entity_key
from quorate.registry.records.singleton_records import decode_checkpoint
from quorate.registry.routing.messages import DELETE
from quorate.registry.routing.outbox_calls import DELIVER, TOUCH, Attempt
from quorate.registry.singletons.shards.activation import Activation, Home
from quorate.registry.singletons.shards.lease import GuardedRecord
from quorate.registry.singletons.shards.ledger import CREATOR, fence_in
from quorate.registry.singletons.shards.lifecycle import Stage
from quorate.registry.singletons.shards.message import Message
from quorate.registry.singletons.shards.retirement import is_wanted_again, mark_retired


class Stock(Protocol):
    """What its shard has stored. See `shard_storage.py`."""

    post: Post
    was_durable: bool

    def may_have_states(self) -> bool: ...
    def owned(self) -> Owned: ...
    def reminders(self) -> Reminders: ...
    async def import_state(self, key: bytes, args: tuple[Any, ...], *, runs: bool) -> object: ...
    async def erase(self, key: bytes, kept: dict[bytes, bytes] | None, *, by_deletion: bool) -> bool: ...


class StoredActivation(Activation):
    """It is also the `DurableHost` of its object. For `dormant`, see `outbox/mail.py`."""

    __slots__ = ("_storage", "_watch", "dormant", "has_former_state")

    def __init__(self, shard: Home, key: bytes, fence: int, record: GuardedRecord, storage: Stock) -> None:
        super().__init__(shard, key, fence, record)
        self._storage = storage
        self._watch: Watch | None = None  # on the record of a dormant singleton
        self.dormant = False
        self.has_former_state = storage.was_durable

    @property
    def durable(self) -> DurableRuntime | None:
        """Its runtime, while it runs as a `Durable`."""
        return self.runtime if isinstance(self.runtime, DurableRuntime) else None

    @property
    def mail(self) -> Mail | None:
        return self.runtime.mail if isinstance(self.runtime, DurableRuntime) else None

    @property
    def is_sending(self) -> bool:
        mail = self.mail
        return mail is not None and bool(mail.sender.rows) and not mail.sender.is_stalled

    @property
    def rests(self) -> bool:
        return not self.is_sending and super().rests

    def _gone(self, reason: object) -> None:
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None
        super()._gone(reason)

    # Messages

    def accept(self, message: Message) -> None:
        request = message.request
        if request.chain and (mail := self.mail) and (error := mail.refuse_deleted(request.chain[-1])):
            message.refuse(error)
            self.answered(message)
        elif self.dormant and not self._suits_dormant(message):
            self._meet_dormant(message)
        elif (
            DELIVER in request.method
            and TOUCH in request.args
            and (mail := self.mail)
            and self._touches(message, mail)
        ):
            self.shard.site.task(self._touch(message, mail.receiver))
        else:
            super().accept(message)

    def _touches(self, message: Message, mail: Mail) -> bool:
        """Whether this attempt of an outbox only asks for a write, which can be made now."""
        runs = self.stage is Stage.RUNNING and self.shard.is_open and self.shard.lease.valid() is True
        return (
            runs
            and not self._returned
            and Attempt(*message.request.args).ticket == TOUCH
            and can_save(mail.journal)
        )

    async def _touch(self, message: Message, receiver: Receiver) -> None:
        if (answer := await receiver.touch()) is None:
            message.refuse(NotCallable("the receiver is stopping"))
        else:
            message.reply(answer)
        self.answered(message)

    # A dormant life

    def suits(self, message: Message) -> bool:
        return not self.dormant or self._suits_dormant(message)

    def become_dormant(self) -> bool:
        """Its start has found the remains of a state. Returns False if a new life begins instead."""
        if not (self.dormant or self.is_entity):
            if is_wanted_again(self.shard.lease, self.name):
                return False
            self._watch = self.shard.site.store.watch(WANTS + self.name, self._record_changed)
        if self.dormant or not any(map(self._begins_life, self.unbegun())):
            self.dormant = True
            for message in sorted(self.take_unbegun(), key=lambda message: message.number):
                self.accept(message)
        return self.dormant

    def _suits_dormant(self, message: Message) -> bool:
        """Whether it can handle this while it is dormant."""
        return suits_dormant(message.request, None if self.durable is None else self.durable.journal)

    def _begins_life(self, message: Message) -> bool:
        creates = self.is_entity and message.origin.creates and getattr(message.caller, "current", True)
        return creates and message.request.method != DELETE and not self._suits_dormant(message)

    def _meet_dormant(self, message: Message) -> None:
        if isinstance(pause := self.shard.lease.valid(), Pause):  # another owner may have begun a new life
            self.returned(message)
            pause.then(self._accept_again)
            return
        if not self.is_entity:
            self.returned(message)
            self.shard.site.task(self._refuse_retired(message))
            return
        if self._begins_life(message) or self.stage is Stage.DROPPED:
            self.returned(message)
            self.end("normal")
            return
        if message.request.method == DELETE:
            message.reply(False)
        else:
            message.refuse(NotCallable(NO_ENTITY, reason="no entity"))
        self.answered(message)

    def _accept_again(self) -> None:
        if self.runtime is not None and self.shard.lease.valid():
            waiting, self._returned = self._returned, ()
            for message in waiting:
                self.accept(message)

    async def _refuse_retired(self, message: Message) -> None:
        """Its caller may have created the singleton again, so this node's copy of the store has to catch up first."""
        with suppress(StoreError):
            await self.shard.site.store.get(WANTS + self.name)
        if self._end_if_wanted() or message not in self._returned:
            return
        others, self._returned = [one for one in self._returned if one is not message], ()
        message.refuse(NoProcess(f"{self} has retired, so the call was not handled"))
        self.answered(message)
        for one in others:
            (self.accept if self._suits_dormant(one) else self.returned)(one)

    def _record_changed(self, _: object) -> None:
        self.shard.site.kernel.loop.call_soon(self._end_if_wanted, context=Context())

    def _end_if_wanted(self) -> bool:
        """A dormant singleton makes way for its next life."""
        wanted = is_wanted_again(self.shard.lease, self.name)
        if wanted and self._watch is not None:
            self.end("normal")
        return wanted

    def remains(self) -> dict[bytes, bytes] | None:
        return None if self.mail is None else self.mail.remains()

    async def _erase(self) -> None:
        """A singleton that leaves remains starts again, dormant, and retires once more when they are gone."""
        shard = self.shard
        if self.remains() and not self.is_entity:
            await mark_retired(shard.lease, self.name)
            if shard.states.last(self) is not None:
                await shard.states.save(self, shard.site.no_state)
        if self.is_entity or not (kept := self.remains()):
            await super()._erase()
        else:
            self.deleted()
            await self._storage.erase(self.key, kept, by_deletion=False)

    # What a `Durable` asks of its host

    def states(self, fence: int) -> Owned:
        self._require(fence)
        return self._storage.owned()

    def reminders(self, fence: int) -> Reminders:
        self._require(fence)
        return self._storage.reminders()

    def post(self) -> Post:
        return self._storage.post

    async def meet_import(self, *order: Any) -> object:
        """Answer an import, or stop and return the message to the shard. See `entities/imports.py`."""
        if reply := await self._storage.import_state(self.key, order, runs=True):
            return reply
        self.hold()
        if self.stage is Stage.RUNNING and self.shard.is_open:
            self.shard.stop(self, self.shard.stop_alone(self, saves=True))
        raise CallRejected(NoProcess(f"{self} stops for an import"))

    def has_later_node(self) -> bool:
        """Whether a member has this class with a higher `state_version`, and is not stopping."""
        node, members = self.shard.site.node, self.shard.site.directory.members
        kind = node.exports.name_of(self.shard.kind)
        return node.name not in members or any(
            name == kind and version > self.shard.kind.state_version and not one.stopping
            for one in members.values()
            for name, version in one.class_versions
        )

    def has_checkpoint_since_marks(self) -> bool:
        """The records `RELEASES` and `SETTING` came in together with the marks."""
        store, name = self.shard.site.store, self.shard.lease.name
        since = [one.create_revision for key in (RELEASES, SETTING) if (one := store.peek(key).value)]
        saved = store.peek(entity_key(name, self.key) if self.key else CHECKPOINTS + name).value
        if not since or saved is None:
            return False
        # A copy of the store to etcd gives the records new revisions, but leaves the fences in them.
        fence = fence_in(saved) if self.key else decode_checkpoint(self.shard.site.codec, saved).fence
        return fence == CREATOR or min(saved.mod_revision, fence) > min(since)

    def had_states_before_checkpoint(self) -> bool:
        store, name = self.shard.site.store, self.shard.lease.name
        opened = store.peek(STORED + name).value
        saved = store.peek(entity_key(name, self.key) if self.key else CHECKPOINTS + name).value
        return opened is not None and saved is not None and opened.create_revision < saved.create_revision

    # A class that was a `Durable`

    async def take_former_state(self, *, starts_empty: bool = False) -> bool:
        if starts_empty:
            await self._require_no_former_state()
        return await self._fetch_reminders()

    async def _require_no_former_state(self) -> None:
        """Raises `StateUnavailable` if the object has a state from its time as a `Durable`, and what `Owned` raises."""
        shard = self.shard
        is_removed = not self.is_entity and shard.site.store.peek(IN_USE + shard.lease.name).value is None
        if is_removed or not self._storage.may_have_states():
            return
        _, parts = await self._storage.owned().load(self.key).result()
        if not all(part.startswith(b"\0") for part in parts):  # such parts are the library's own
            raise StateUnavailable(
                f"{shard.describe(self.key)} has a state from its time as a Durable. As a Singleton it would start empty, so it does "
                "not start, and that state is kept. Make the class a Durable again. If it is to start empty, give the class another name="
            )

    async def _fetch_reminders(self) -> bool:
        """Returns whether its former state has none left. The object itself needs no state store, so it runs without them."""
        shard, lease = self.shard, self.shard.lease
        try:
            # A removal deletes `IN_USE`, and the reminders of entities have hints.
            record = (HAS_HINTS if self.is_entity else IN_USE) + lease.name
            if shard.site.store.peek(record).value is not None and self._storage.may_have_states():
                await empty_former_state(self._storage.owned(), self.key, self._storage.reminders())
        except QuorateError as error:
            shard.log(self.key, self.fence, self.pid).warning(
                "%s was a Durable. If its state has reminders, they may wait until its next start: %s",
                shard.describe(self.key),
                error,
            )
            return False
        self.has_former_state = False
        return True
