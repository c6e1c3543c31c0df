"""The singletons of one node: those that run here, and the states that are kept here for others.

The store decides who owns a singleton; a `SingletonRunner` follows it for one name. The host creates runners
when they are needed, passes events to them, and offers parked states to the present owners. No method waits.
"""

from collections import OrderedDict
from collections.abc import Callable
from itertools import islice
from math import inf
from typing import Any

from quorate.consensus import Store
from quorate.core import Backlog, Pid, ProcessNode, Ref
from quorate.registry.entities.singleton_partition import SingletonPartition
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import singletons_partition
from quorate.registry.records.parking import Parking
from quorate.registry.records.singleton_records import OwnerRecord
from quorate.registry.routing.lost_links import LostLinks
from quorate.registry.routing.messages import (
    BulkBegin,
    BulkPart,
    BulkReceived,
    ParkedStateRefused,
    ParkedStateRequest,
)
from quorate.registry.routing.transport import SingletonTransport
from quorate.registry.states.port import StateStore

from .context import HostConfig, HostContext
from .earlier_states import Offers, expire, is_gone
from .ownership_machine import Phase
from .runner import SingletonRunner
from .runner_base import WRITE_AGAIN_S

WAITING_AT_A_TICK = 100  # names with waiting messages that are checked in one tick
WAITING_LIMIT = (
    1000  # with more such names, each message has two of them checked, so that no flood outruns the ticks
)
FREE_AFTER_S = (
    5.0  # for which the runner of a removed singleton still answers for messages that it has forwarded
)
RUNNERS_AT_A_TIME = 25  # notified of a session in one turn of the loop: a few milliseconds


class Host(HostContext):
    """See the module."""

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        directory: Directory,
        transport: SingletonTransport,
        parking: Parking,
        config: HostConfig,
        changed: Callable[[], object],
        ref: Callable[[bytes], Ref[Any]],
        entity_ref: Callable[[bytes, bytes], Ref[Any]],
        states: StateStore | None,
    ) -> None:
        super().__init__(node, store, directory, transport, parking, config, changed, ref, entity_ref, states)
        self.runners: dict[bytes, SingletonRunner] = {}
        self.lost_links = LostLinks(self.clock, transport.submit, self.runners)
        # Names that are not in the store, or have waiting messages: when the last message or the removal arrived.
        self._waiting: OrderedDict[bytes, float] = OrderedDict()
        self._session = 0
        self._closing = False
        self._backlog = Backlog(self.clock, RUNNERS_AT_A_TIME)
        self._write_again_at = 0.0  # when to write parked states again, after the disk has failed
        self.offers = Offers(self, self.is_ending)

    def owned(self) -> list[SingletonRunner]:
        """The runners of the singletons that run here, or are about to."""
        return [runner for runner in self.runners.values() if runner.owned]

    def is_idle(self) -> bool:
        """Whether no singleton runs here, or is about to."""
        return not any(runner.owned for runner in self.runners.values())

    def runs_nothing_from_before(self, revision: int) -> bool:
        """Whether no ownership that began before this revision may still leave a state here."""
        return not any(fence < revision for _, fence in self.in_hand) and not any(
            runner.instance is not None and runner.instance.fence < revision
            for runner in self.runners.values()
        )

    def pid_of(self, name: bytes) -> Pid | None:
        """The process of a singleton, if it runs here."""
        if (want := self.directory.partitioned.get(name)) is not None:
            partition = self._singleton_partition(singletons_partition(want.kind, name))
            return partition.pid_of(name) if partition is not None else None
        runner = self.runners.get(name)
        return runner.instance.pid if runner is not None and runner.instance is not None else None

    def parked(self) -> int:
        """The number of states that ended ownerships have left here."""
        running = sum(self.is_ending(state.name, state.fence) for state in self.parking.interim())
        return len(self.parking) - running

    # Events

    def runner(self, name: bytes) -> SingletonRunner:
        """The runner of a name. A new one is brought up to date first."""
        runner = self.runners.get(name)
        if runner is None:
            runner = self.runners[name] = SingletonRunner(self, name)
            own = self.directory.owners.get(name)
            if self._closing:
                runner.close()
            runner.owner_changed(own, own.fence if own is not None else 0)
            runner.caught_up_to(self.directory.known_revision)
            runner.place_changed()
            if self.directory.current:
                runner.want_changed()
            if self._session:
                runner.session_opened(self._session)
            if name not in self.directory.wants:
                self._waiting[name] = self.now()
        return runner

    def owner_changed(self, name: bytes, own: OwnerRecord | None, revision: int) -> None:
        runner = self.runners.get(name)
        if runner is not None:
            runner.owner_changed(own, revision)
        elif own is not None and own.host == self.pid:
            self.runner(name)
        self.offers.changed(name)

    def want_changed(self, name: bytes) -> None:
        runner = self.runners.get(name)
        if runner is not None:
            runner.want_changed()
        if not self.directory.is_wanted(name):
            self.offers.changed(name)
            if runner is not None:
                self._waiting[name] = self.now()

    def partitioned_changed(self, partition: bytes, name: bytes) -> None:
        if (running := self._singleton_partition(partition)) is not None:
            running.settle(name)

    def _singleton_partition(self, name: bytes) -> SingletonPartition | None:
        """The partition of singletons with this name, if it runs here."""
        runner = self.runners.get(name)
        server = runner.instance.server if runner is not None and runner.instance is not None else None
        return server if isinstance(server, SingletonPartition) else None

    def place_changed(self, name: bytes) -> None:
        runner = self.runners.get(name)
        if runner is not None:
            runner.place_changed()
        else:
            where, _ = self.directory.place(name)
            if where is not None and where.host == self.pid:
                self.runner(name)

    def session_changed(self, session: int, opened: bool) -> None:
        """This node has a session, or has lost it. In that case the gates are closed already, so this is not urgent."""
        self._session = session if opened else 0
        self.session_since = self.now() if opened else inf

        def send_message(runner: SingletonRunner) -> None:
            self.transport.submit(runner.session_opened if opened else runner.session_lost, session)

        self._backlog.add(send_message, self.runners.values())

    def host_down(self, host: Pid) -> None:
        self.bulk.host_down(host)
        self.lost_links.add(host)

    def not_sent(self, host: Pid, name: bytes) -> None:
        self.bulk.host_down(host)
        runner = self.runners.get(name)
        if runner is not None:
            runner.host_down(host)

    def message_arrived(self, name: bytes, item: object) -> None:
        if isinstance(item, ParkedStateRequest):
            runner = self.runners.get(name)
            if runner is not None and runner.machine.session != self._session:
                # Its session is lost. A new owner waits for the state, so do not wait for its turn.
                runner.session_lost(runner.machine.session)
            self.offers.asked(name, item)
        elif isinstance(item, ParkedStateRefused):
            self.offers.refused(name, item.fence, item.error)
        elif type(item) is BulkBegin:
            self.bulk.begun(item)
        elif type(item) is BulkReceived:
            self.bulk.confirmed(item)
        elif type(item) is BulkPart:
            if (whole := self.bulk.arrived(name, item)) is not None:
                self.message_arrived(name, whole)
        else:
            runner = self.runner(name)
            runner.message_arrived(item)
            if runner.delivery.waiting or name not in self.directory.wants:
                self._waiting[name] = self.now()
                if len(self._waiting) > WAITING_LIMIT:
                    self._check_waiting(2)

    def tick(self) -> None:
        """Called periodically. Names with waiting messages take turns, because there may be thousands."""
        self._check_waiting(WAITING_AT_A_TICK)
        self.offers.tick()
        if gone := [node for node in self.holders if is_gone(self, node)]:
            for node in gone:
                del self.holders[node]
            self._backlog.add(lambda runner: self.transport.submit(expire, runner), self.runners.values())
        if self.parking.is_behind and self.now() >= self._write_again_at:
            self._write_again_at = self.now() + WRITE_AGAIN_S
            self.transport.task(self.parking.retry())

    def _check_waiting(self, count: int) -> None:
        for name in list(islice(self._waiting, count)):
            self._look_after_waiting(name, self._waiting.pop(name))

    def _look_after_waiting(self, name: bytes, last_came: float) -> None:
        """Messages wait here for an ownership that this host may still learn of, or that never existed."""
        runner, directory = self.runners[name], self.directory
        runner.caught_up_to(directory.known_revision)
        if directory.known_as_of > last_came:
            runner.perform(runner.delivery.refuse_beyond(directory.known_revision))
        if not runner.delivery.waiting and directory.is_wanted(name):
            return
        busy = runner.delivery.waiting or runner.owned or runner.machine.phase is not Phase.IDLE
        if busy or (runner.gained and self.now() < last_came + FREE_AFTER_S):
            self._waiting[name] = last_came
        else:  # there is no such singleton
            del self.runners[name]
            self.moved.discard(name)

    def close(self) -> None:
        """Acquire nothing any more, and give up what runs."""
        self._closing = True
        self._backlog.add(lambda runner: self.transport.submit(runner.close), self.runners.values())

    # For the runners and offers

    def left_here(self, name: bytes) -> None:
        self.offers.changed(name)

    def is_ending(self, name: bytes, fence: int) -> bool:
        """Whether the process of this ownership is being stopped here, so that its state may still be parked."""
        runner = self.runners.get(name)
        return runner is not None and runner.instance is not None and runner.instance.fence == fence
