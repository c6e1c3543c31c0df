"""The messages that reach this node for one shard, until they are answered, forwarded or returned. The shell of `delivery_machine.py`."""

from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass

from quorate.core import (
    CalleeExited,
    DecodeError,
    EncodeError,
    NotCallable,
    Pid,
    Request,
    TooLarge,
    encode_value,
)
from quorate.core.processes.calls import Ticket
from quorate.registry.logs import log_about
from quorate.registry.records.keys import decode_name, noun_of
from quorate.registry.records.singleton_records import Owner
from quorate.registry.routing import delivery_machine as d
from quorate.registry.routing.delivery_machine import Delivery, Envelope, Flush
from quorate.registry.routing.direct import BY_ROUTE
from quorate.registry.routing.messages import (
    ENTITY,
    MESSAGE,
    Call,
    encode_failure,
    size_of,
    unpack_content,
)
from quorate.registry.routing.route_machine import CONFIRMED
from quorate.registry.singletons.shards.message import Origin
from quorate.registry.singletons.shards.shard import Shard
from quorate.registry.singletons.shards.site import Site


class Inbox:
    """All methods run inside `SingletonTransport.submit`.

    `routers` have sent messages to an ownership that has moved or was released, and may not know yet what has become of these.
    """

    __slots__ = (
        "_catch_up",
        "_machine",
        "_name",
        "_shard",
        "_unaware",
        "_unhandled",
        "_vacated",
        "routers",
        "site",
    )

    def __init__(
        self, site: Site, name: bytes, unaware: Container[bytes], catch_up: Callable[[], None]
    ) -> None:
        """If the name is `unaware` of lost links, `catch_up` calls `host_down` for them."""
        self._machine = Delivery(site.pid, site.latest_router)
        self._unaware, self._catch_up = unaware, catch_up
        self.routers: dict[Pid, None] = {}
        self.site = site
        self._name = name
        self._shard: Shard | None = None
        self._vacated: int | None = None  # the fence, if the last ownership here has ended like that
        self._unhandled: dict[Routed, None] = {}  # accepted messages, in order

    @property
    def machine(self) -> Delivery:
        if self._name in self._unaware:
            self._catch_up()
        return self._machine

    def gained(self, fence: int, shard: Shard | None) -> None:
        if self._vacated is not None:
            self._vacated, self.routers = None, {}
        self._shard = shard
        self.perform(self.machine.gained(fence))

    def close(self) -> None:
        """Its owner is freed. That must not have to wait for the garbage collector."""
        self._catch_up = lambda: None

    def host_down(self, host: Pid) -> None:
        self.routers.pop(host, None)
        self.perform(self.machine.host_down(host))

    def ended(self) -> None:
        """The ownership has ended, and nothing is left of its shard: return all that it has not handled."""
        self._shard = None
        self.left(None)

    def vacated(self, reason: object) -> None:
        """The partition is released. Messages that are on their way are returned, so this node is needed until their routers have flushed."""
        self._vacated = self.machine.owned
        self._await_senders()
        self.left(None, reason)

    def left(self, to: Owner | None, reason: object = None) -> None:
        """The ownership has moved or ended: forward or return the messages that have not begun.

        With a `reason`, the calls whose reply was deferred fail now, because they must not run again elsewhere.
        """
        shard, self._shard = self._shard, None
        callers: Iterable[object] = list(self._unhandled) if shard is None else shard.take_unbegun()
        unbegun = [one for one in callers if type(one) is Routed and one in self._unhandled]
        for one in unbegun:
            del self._unhandled[one]
        for one in list(self._unhandled) if reason is not None else ():
            text = f"{decode_name(self._name)!r} has moved before it replied to the call, so the outcome is unknown"
            self.handled(one, None, CalleeExited(text, reason))
        envelopes = [one.envelope for one in unbegun]
        if to is None:
            self.perform(self.machine.ended(envelopes))
            return
        self._await_senders()
        self.perform(self.machine.moved(to, envelopes))

    def _await_senders(self) -> None:
        transport = self.site.transport
        self.routers = {router: None for router in self.machine.senders() if transport.reachable(router)}
        for router in self.routers:
            transport.watch(router)

    def perform(self, effects: list[d.Effect]) -> None:
        for effect in effects:
            if type(effect) is d.Accept:
                self._accept(effect.envelope)
            elif isinstance(effect, d.Forward):
                self._forward(effect)
            elif isinstance(effect, d.Bounce):
                self.site.send(effect.parcel.router, self._name, effect)
            elif isinstance(effect, d.Lost):
                self._lost(effect)
            elif isinstance(effect, d.Flushed):
                if effect.owner.fence == self._vacated:
                    self.routers.pop(effect.router, None)
                self.site.send(effect.router, self._name, effect)

    def _accept(self, envelope: Envelope) -> None:
        routed, shard = Routed(self, envelope), self._shard
        self._unhandled[routed] = None
        if shard is None:
            return
        try:
            content = unpack_content(self.site.codec, envelope.message.body)
        except DecodeError as error:
            text = f"{decode_name(self._name)!r} did not handle the message, because it cannot be decoded: {error}"
            refusal = NotCallable(text)
            self.site.kernel.note_refusal(routed, "", refusal)
            if not envelope.message.call:
                self.site.kernel.warn_of_dropped_cast(repr(decode_name(self._name)), refusal)
            routed.fail(refusal)
            return
        if not isinstance(content, Call):
            content = Call(MESSAGE, (content.message,), {}, ())
        match content.args:
            case _ if shard.policy.alone:
                key, method, args, kwargs = b"", content.method, content.args, content.kwargs
            case (bytes(key), str(method), (tuple() | list()) as args, dict(kwargs)) if (
                content.method == ENTITY and key
            ):
                pass
            case _:
                routed.fail(NotCallable(f"{shard.describe(b'')} has no method {content.method!r}"))
                return
        # A message from this node is measured only if it has to wait, because it has to be encoded for that.
        begins = key in shard.active or (shard.is_open and key not in shard.waiting)
        size = (
            0
            if begins and envelope.router.node == self.site.pid.node
            else size_of(self.site.codec, envelope.message.body)
        )
        shard.deliver(
            key,
            Request(method, tuple(args), kwargs, routed, content.chain, content.trace),
            Origin(envelope.router, content.sender, envelope.message.call, size),
        )

    def handled(self, routed: "Routed", value: object, error: Exception | None) -> None:
        """Reply to the caller, if there is one."""
        if routed in self._unhandled:
            del self._unhandled[routed]
            self._answer(routed.envelope, value, error)

    def ticket(self, envelope: Envelope) -> Ticket:
        router = envelope.router
        return Ticket(router.node, router.creation, BY_ROUTE, self._name, envelope.message.sequence)

    def _answer(self, envelope: Envelope, value: object, error: Exception | None) -> None:
        if envelope.message.call:
            site, sequence = self.site, envelope.message.sequence
            kind, body = (
                encode_value(site.codec, value) if error is None else encode_failure(site.codec, error)
            )
            self.machine.answered(envelope.router, sequence)
            site.send(envelope.router, self._name, [self._name, sequence, kind, body])

    def _lost(self, effect: d.Lost) -> None:
        """Notify the router that messages may be lost. It does not confirm that they have arrived."""
        self.routers.pop(effect.router, None)
        self.site.send(effect.router, self._name, effect)

    def _forward(self, effect: d.Forward) -> None:
        item, transport = effect.item, self.site.transport
        if isinstance(item, Flush):  # it may have waited here since before the shard left
            if item.token == CONFIRMED:
                self.routers.pop(item.router, None)
            if not transport.reachable(effect.to):  # the router would repeat it in vain
                self._lost(d.Lost(item.router, effect.via))
                return
        elif transport.reachable(item.router):  # this may be its first message
            self.routers[item.router] = None
            transport.watch(item.router)
        try:
            transport.send(effect.to, self._name, item)
        except (EncodeError, TooLarge) as error:
            term = decode_name(self._name)
            log_about(self.site.node, term).error(
                "a message to the %s %r was not forwarded to %s: %s",
                *(noun_of(self._name), term, effect.to, error),
            )
            if isinstance(item, Envelope):
                text = f"{term!r} has moved, and the call was not forwarded to {effect.to.node}: {error}"
                self._answer(item, None, NotCallable(text))


@dataclass(slots=True, eq=False)
class Routed:
    """The caller of a message that came from a router."""

    _inbox: Inbox
    envelope: Envelope

    def reply(self, value: object) -> None:
        self._inbox.site.transport.submit(self._inbox.handled, self, value, None)

    def fail(self, error: Exception) -> None:
        self._inbox.site.transport.submit(self._inbox.handled, self, None, error)

    def ticket(self, here: Pid) -> Ticket:
        return self._inbox.ticket(self.envelope)
