"""Follows the members of a large cluster without a link to each: rows, published messages and failures, over `overlay.py`.

A node pushes each new page to all, and they confirm it. One that has missed a page asks for it, with its cursor. A peer that
owes a confirmation is asked too. At rest, nothing is sent but the heartbeats of the neighbours' links.

The neighbours of a node watch it for all. If they lose their link and it does not answer, they tell everybody to ask it. Each
node then decides for itself: a peer that does not answer for two heartbeat timeouts is hidden. Two nodes in doubt may be the
edges of a partition, so then all are asked. A failure also breaks the ways to healthy peers, so it gives these more time.

A way may also be broken or slow between two healthy nodes. So before a peer is hidden, it is asked directly, and if it answers,
both bypass the ring for a while. Only few such trials are open at a time, or a partition would make all dial all.

Published messages are sent again only if a later question was answered, because then they were lost, and not just slow.

Each node decides from its own view whether the cluster is large. So it serves the ring also while it follows others directly.
"""

import math
import struct
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from operator import attrgetter
from typing import Protocol

from quorate.core import (
    BackgroundTasks,
    DecodeError,
    LinkConfig,
    ProcessNode,
    pack,
    timeout,
    unpack,
)
from quorate.core.goals import reachable

from .copies import KEEP_S, NOTHING, Copies, Peer
from .group_machine import PAGE_BYTES, Cursor, decode_page, encode_page
from .overlay import PUBLISHED, Overlay
from .pace import Paced
from .stream_machine import FLIGHT_BYTES, NOTE_BYTES, Incoming, Outgoing

ASK, ANSWER, PAGE, SEEN, DOUBT, BYPASS = range(PUBLISHED + 1, 7)  # the other kinds of parcels
PUSH_S = 0.05  # between two pages
ASK_S = 0.01  # between two rounds of questions, or of answers
ANSWERS_BYTES = 2 * 1024 * 1024  # of all pages that one round asks for
LEAST_BYTES = 2048  # that are asked of each peer; at most `FLIGHT_BYTES`
HASTY_BEATS = 3  # for the answer of a node that has lost both its session and a neighbour
SEARCH_BEATS = 20  # between two searches for members that were lost
NOTES = 2000  # of published messages, in one turn of the loop
STALLED_BEATS = 2  # without a confirmation of messages, before their receiver is asked
MORE_PATIENCE, MESSAGE_PATIENCE = (
    3,
    6,
)  # times the usual one: while other nodes fail; for unconfirmed messages
DOUBTS = 100  # names in one message
TRIAL_BEATS = 3  # without an answer, before a peer is asked directly
BYPASS_BEATS = 60  # for which the direct way is used then
TRIALS, MOST_TRIALS = 2, 32  # at a time. Each that has just succeeded allows one more
LAST_TRIALS = 100  # when the node closes
# A node's cursor of the receiver's rows, whether they are visible, and the creation and number of its last message.
_STATUS = struct.Struct(">QQQ?QQ")


class Owner(Protocol):
    """What `FarPeers` needs of the replicator."""

    def heard_from(self, name: str) -> None:
        """This node is on the ring, so call `enlist`."""
        ...

    def is_member(self, name: str) -> bool: ...

    def struck(self, peer: Peer) -> None:
        """This peer was taken off the ring."""
        ...


@dataclass(slots=True, eq=False)
class _Far:
    peer: Peer
    creation: int = 0  # of its last parcel
    asks: bool = False  # it follows this node over the ring
    # Rounds of questions: the last one to it, the last that it has answered, and the last with which the copy has caught up.
    asked: int = 0
    answered: int = 0
    current: int = 0
    probed: int = 0  # the round whose answer tells whether unconfirmed messages were lost
    taken_bytes: int = 0  # of its messages, since the last confirmation
    quiet: int = 0  # beats for which it has not answered
    tried: int = 0  # the beat in which it was last asked directly
    lost: bool = False
    given_up: bool = False  # it is lost, and questions are not repeated


class FarPeers:
    """The peers that are on the ring. `published(key, data, exclude, dropped)` gets their messages."""

    def __init__(
        self, node: ProcessNode, copies: Copies, tasks: BackgroundTasks, config: LinkConfig, owner: Owner
    ) -> None:
        clock, beat_s = node.lowlevel.runtime.clock, config.heartbeat_s
        self.overlay = Overlay(node, tasks, beat_s, self._receive, self._neighbour_lost, self._search_soon)
        self.outgoing = Outgoing(config.high_water_bytes)
        self.published: Callable[[bytes, bytes, int, int], None] = lambda *_: None
        self._log = node.lowlevel.kernel.limited_log
        self._clock = clock
        self._copies = copies
        self._own = copies.own
        self._tasks = tasks
        self._owner = owner
        self._close_s = config.close_s
        self._bypass_s = BYPASS_BEATS * beat_s
        self._patience = round(2 * config.heartbeat_timeout_s / beat_s)  # in beats
        self._incoming = Incoming()
        self._far: dict[str, _Far] = {}
        self._round = 0
        self._pushed = self._own.cursor
        self._due = 0, self._pushed  # the round and the cursor at the last beat
        self._beat_number = 0
        self._disturbed_until = 0  # the beat until which ways may be broken
        self._to_ask: dict[str, _Far] = {}
        self._to_confirm: dict[str, _Far] = {}
        self._questions: dict[tuple[Cursor, int], dict[_Far, bytes]] = {}  # by the page that they ask for
        self._replies: deque[tuple[Cursor, int, dict[_Far, bytes]]] = deque()  # the same, being answered
        self._in_doubt: set[str] = set()  # or lost, while they are on the ring
        self._trials: dict[str, _Far] = {}  # peers that were asked directly, and have not answered
        self._successes = 0  # of trials, since no peer was overdue
        self._witnessed: dict[str, int] = {}  # lost neighbours that nobody has reported, with the round
        self._warned_until = -math.inf  # by another node, of several failures
        self._warning_s = config.heartbeat_timeout_s
        self._rolled = 0  # the last round in which all were asked
        self._asking = Paced(clock, tasks, ASK_S, self._send_questions)
        self._answering = Paced(clock, tasks, ASK_S, self._send_answers)
        self._replying = Paced(clock, tasks, 0.0, self._send_pages)
        self._confirming = Paced(clock, tasks, beat_s / 5, self._send_confirmations)
        self._pushing = Paced(clock, tasks, PUSH_S, self._push)
        self._sending = Paced(clock, tasks, 0.0, self._send_messages)
        self._sending_later = Paced(clock, tasks, ASK_S, self._sending.soon)
        self._roll_calls = Paced(clock, tasks, 2 * beat_s, self._ask_all)
        self._searches = Paced(clock, tasks, 2 * beat_s, self._search)
        self._beats = Paced(clock, tasks, beat_s, self._beat)

    async def finish(self) -> None:
        """Pass on the last changes. Published messages get as much time as a link gives what it has queued."""
        await self._confirmations(self._close_s / 4)
        for name in self._owing()[:LAST_TRIALS]:  # there is no time to find out whether their ways are broken
            self._bypass(name)
            self.outgoing.go_back(name, 0)
            self._sending.soon()
        await self._confirmations(self._close_s * 3 / 4)
        for name in self._owing():
            self._give_up_messages(name)
        self._push()
        self.overlay.flush()

    def _owing(self) -> list[str]:
        return [name for name in self.outgoing.unconfirmed() if not self._far[name].lost]

    async def _confirmations(self, limit_s: float) -> None:
        with suppress(TimeoutError):
            async with timeout(self._clock, limit_s):
                while any(not self._far[name].lost for name in self.outgoing.unconfirmed()):
                    await self._copies.await_news()

    # For the replicator

    def enlist(self, peer: Peer) -> None:
        if peer.name not in self._far:
            self._far[peer.name] = _Far(peer, asked=self._round, answered=self._round)
        self.overlay.ring.add(peer.name)

    def strike(self, name: str) -> None:
        """Take a node off the ring, until it is heard from."""
        self.overlay.ring.discard(name)
        self._in_doubt.discard(name)

    def forget(self, name: str) -> None:
        self.strike(name)
        self._far.pop(name, None)
        self._end_trial(name)
        self.outgoing.forget(name)
        self._incoming.forget(name)

    def ask(self, peer: Peer) -> None:
        """Ask a peer for its rows, and go on asking for the usual time, also if it is lost."""
        far = self._far[peer.name]
        if far.given_up:
            far.given_up, far.quiet = False, 0
        self._ask(far)

    def answers(self, peer: Peer) -> bool:
        return not self._far[peer.name].lost

    def called_directly(self, name: str) -> None:
        if name in self._far:
            self._far[name].asks = False

    def rows_changed(self) -> None:
        if self._far:
            self._pushing.soon()
        else:
            self._pushed = self._own.cursor

    async def catch_up(self, peers: Sequence[Peer], behind: dict[Peer, None]) -> None:
        """Wait until the copies have all earlier changes, or that has failed. Those that have them are removed from `behind`."""
        goal = self._round + 1
        waiting = [(self._far[peer.name], peer.failures) for peer in peers]
        for peer in peers:
            self.ask(peer)
        try:
            for far, failures in waiting:
                peer = far.peer
                while (
                    far.current < goal and peer.far and peer.failures == failures and not self._copies.closed
                ):
                    await self._copies.await_news()
        finally:
            for far, _ in waiting:
                if far.current >= goal:
                    del behind[far.peer]

    def publish(self, name: str, creation: int, key: bytes, data: bytes, exclude: int, dropped: int) -> bool:
        """Returns False if there is no room."""
        if name in self._far and not self.outgoing.is_full(name):
            self.outgoing.add(name, PUBLISHED, key, data, (creation, exclude, dropped))
            self.send_soon()
            return True
        return not self.is_full(name)

    def is_full(self, name: str) -> bool:
        """Whether a message has to wait for room. Those for a lost node are dropped instead, as by a lost link."""
        return self.outgoing.is_full(name) and not self._far[name].lost

    def send_soon(self) -> None:
        self._sending.soon()

    # Sending

    def _status(self, far: _Far) -> bytes:
        peer = far.peer
        return _STATUS.pack(
            *peer.cursor, peer.visible, far.creation, self._incoming.last(peer.name, far.creation)
        )

    def _ask(self, far: _Far) -> None:
        far.asked = self._round + 1
        self._to_ask[far.peer.name] = far
        self._asking.soon()

    def _ask_all(self) -> None:
        self._rolled = self._round + 1
        for name, far in self._far.items():
            if far.peer.far and name in self.overlay.ring:
                self._ask(far)

    def _send_questions(self) -> None:
        asked, self._to_ask = self._to_ask, {}
        self._round += 1
        size_bytes = max(LEAST_BYTES, min(FLIGHT_BYTES, ANSWERS_BYTES // len(asked)))
        content = pack([self._round, size_bytes, *self._pushed])
        self.overlay.send(ASK, content, {name: self._status(far) for name, far in asked.items()})
        self._beats.soon()

    def _confirm(self, far: _Far) -> None:
        self._to_confirm[far.peer.name] = far
        self._confirming.soon()

    def _send_confirmations(self) -> None:
        owed, self._to_confirm = self._to_confirm, {}
        self.overlay.send(SEEN, b"", {name: self._status(far) for name, far in owed.items()})

    def _push(self) -> None:
        if self._pushed != self._own.cursor:
            names = [name for name, far in self._far.items() if (far.peer.far or far.asks) and not far.lost]
            after, self._pushed = self._pushed, self._own.cursor
            if names:
                # If the changes fill more than a page, each receiver asks for the rest, at its own pace.
                content = pack([*after, encode_page(self._own.page(after))])
                self.overlay.send(PAGE, content, dict.fromkeys(names, b""))
                self._beats.soon()
        self._send_answers()

    def _send_answers(self) -> None:
        """Those who lack the same get one parcel. Answers wait for the next push, so that the one after it fits their cursors."""
        if self._questions and self._pushed == self._own.cursor:
            self._replies.extend((*wanted, asking) for wanted, asking in self._questions.items())
            self._questions = {}
            self._send_pages()

    def _send_pages(self) -> None:
        """An answer holds one page. If more were asked for, it has the last one, and follows the others."""
        room_bytes = 2 * PAGE_BYTES
        while self._replies and room_bytes > 0:
            cursor, left_bytes, asking = self._replies.popleft()
            page = self._own.page(cursor, min(left_bytes, PAGE_BYTES))
            content = pack([*cursor, encode_page(page)])
            cost_bytes = len(content) + LEAST_BYTES // 8
            room_bytes, left_bytes = room_bytes - cost_bytes, left_bytes - cost_bytes
            if page.complete or left_bytes <= 0:
                self.overlay.send(
                    ANSWER, content, {far.peer.name: self._status(far) + asking[far] for far in asking}
                )
            else:
                self.overlay.send(PAGE, content, {far.peer.name: b"" for far in asking})
                self._replies.append((page.cursor, left_bytes, asking))
        if self._replies:
            self._replying.soon()

    def _send_messages(self) -> None:
        if self.overlay.is_busy():
            self._sending_later.soon()
            return
        for piece, notes in self.outgoing.take(NOTES):
            content = pack([piece.number, piece.key, piece.offset, piece.total_bytes, piece.data])
            self.overlay.send(piece.kind, content, notes)
        if self.outgoing.has_ready():
            self._sending.soon()
        self._beats.soon()

    # Receiving

    async def _receive(self, kind: int, sender: str, creation: int, content: bytes, note: bytes) -> None:
        if type(sender) is not str or type(creation) is not int or not 0 <= creation < 2**64:
            raise DecodeError("invalid sender")
        if sender not in self.overlay.ring:
            self._owner.heard_from(sender)
        if (far := self._far.get(sender)) is None or self._copies.closed:
            return
        far.creation, peer = creation, far.peer
        if far.lost:
            reachable("groups: a lost member of a large cluster is heard from")
            far.lost = False
            self.ask(peer)
            self._search_soon()
        if kind in (ASK, ANSWER, SEEN):
            cursor = self._take_status(far, note)
            if kind == ASK:
                self._take_question(far, cursor, unpack(content))
            elif kind == ANSWER:
                await self._take_answer(far, unpack(content), unpack(note[_STATUS.size :]))
        elif kind == BYPASS:
            self.overlay.bypass(sender, self._bypass_s)
        elif kind == PAGE:
            await self._take_page(far, unpack(content))
        elif kind in (PUBLISHED, DOUBT):
            self._take_message(far, kind, unpack(content), unpack(note))

    def _take_status(self, far: _Far, note: bytes) -> Cursor:
        if len(note) < _STATUS.size:
            raise DecodeError("invalid status")
        life, revision, removals, visible, creation, number = _STATUS.unpack_from(note)
        cursor = Cursor(life, revision, removals)
        self._copies.confirmed(
            far.peer, (self._pushed if cursor == self._pushed else cursor) if visible else NOTHING
        )
        if self.outgoing.confirm(far.peer.name, number if creation == self._own.creation else 0):
            far.quiet = 0  # the question only waits behind the messages
        if self.outgoing.has_ready():
            self._sending.soon()
        return cursor

    def _take_question(self, far: _Far, cursor: Cursor, fields: object) -> None:
        match fields:
            case [int(number), int(size_bytes), int(life), int(revision), int(removals), *_]:
                asking = self._questions.setdefault((cursor, min(size_bytes, FLIGHT_BYTES)), {})
            case _:
                raise DecodeError("invalid question")
        far.asks = True
        self._fetch(far, Cursor(life, revision, removals))
        asking[far] = pack([far.creation, number])
        self._answering.soon()

    async def _take_answer(self, far: _Far, fields: object, question: object) -> None:
        match fields, question:
            case [int(life), int(revision), int(removals), data, *_], [int(creation), int(number), *_]:
                if creation != self._own.creation or not far.answered < number <= self._round:
                    return
            case _:
                raise DecodeError("invalid answer")
        peer = far.peer
        page = decode_page(peer.name, data)
        far.answered, far.quiet = number, 0
        self._in_doubt.discard(peer.name)
        if self._trials.pop(peer.name, None) is not None:
            self._successes += 1
        if 0 < far.probed <= number:
            far.probed = 0
            if self.outgoing.go_back(peer.name, STALLED_BEATS):
                reachable("groups: messages that were lost on the ring are sent again")
                self._sending.soon()
        if not peer.far:
            return
        if peer.cursor == (life, revision, removals) and not peer.has(page.end):
            await self._copies.apply(peer, page)
            self._confirm(far)
        if peer.has(page.end):
            far.current, peer.late = number, False
        else:
            self._ask(far)

    async def _take_page(self, far: _Far, fields: object) -> None:
        match fields:
            case [int(life), int(revision), int(removals), data, *_]:
                page = decode_page(far.peer.name, data)
            case _:
                raise DecodeError("invalid page")
        peer = far.peer
        is_watched = peer.visible or far.answered < far.asked  # else a late page could show a dead node
        if peer.far and is_watched and peer.cursor == (life, revision, removals):
            await self._copies.apply(peer, page)
        self._fetch(far, page.end)
        self._confirm(far)

    def _fetch(self, far: _Far, goal: Cursor) -> None:
        """Ask for the rows up to this cursor, unless the copy has them, or a question is under way."""
        if far.peer.far and far.answered >= far.asked and not far.peer.has(goal):
            self._ask(far)

    def _take_message(self, far: _Far, kind: int, fields: object, note: object) -> None:
        match fields, note:
            case [int(number), bytes(key), int(offset), int(total_bytes), bytes(part), *_], [
                int(before),
                *rest,
            ]:
                self._confirm(far)
            case _:
                raise DecodeError("invalid message")
        name = far.peer.name
        if not self._incoming.takes(name, far.creation, number, before):
            return
        far.taken_bytes += len(part) + NOTE_BYTES
        if far.taken_bytes > FLIGHT_BYTES // 4:  # the sender would soon have to wait
            far.taken_bytes = 0
            self.overlay.send(SEEN, b"", {name: self._status(far)})
        if (data := self._incoming.join(name, far.creation, offset, total_bytes, part)) is None:
            return
        match rest:
            case [int(creation), int(exclude), int(dropped), *_] if kind == PUBLISHED:
                if creation == self._own.creation:
                    self.published(key, data, exclude, dropped)
            case _ if kind == DOUBT:
                names = unpack(data)
                for doubted in names:
                    self._witnessed.pop(doubted, None)
                if self._doubt(names):
                    self._warned_until = self._clock.monotonic() + self._warning_s

    # Failures

    def _neighbour_lost(self, name: str) -> None:
        far = self._far.get(name)
        if far is not None and not far.lost and name not in self._in_doubt:
            self._witnessed[name] = self._round + 1
            self._doubt([name])

    def _doubt(self, names: Iterable[str]) -> bool:
        """Ask these nodes. Returns whether all others are asked too."""
        is_news = False
        for name in names:
            if name in self.overlay.ring and (far := self._far[name]).peer.far and not far.lost:
                is_news = is_news or far.answered >= self._rolled
                self._in_doubt.add(name)
                self._disturbed_until = self._beat_number + self._patience
                self._ask(far)
        if (several := len(self._in_doubt) > 1) and is_news:
            self._roll_calls.soon()
        return several

    def _report_witnessed(self, due_round: int) -> None:
        """Tell all of the lost neighbours that have not answered for a beat, unless all are asking everybody anyway."""
        names: list[str] = []
        rolled = self._rolled if self._clock.monotonic() < self._warned_until else 0
        for name, number in list(self._witnessed.items()):
            if number <= due_round:
                del self._witnessed[name]
                if name in self._far and rolled <= self._far[name].answered < number:
                    names.append(name)
        if names:
            reachable("groups: the loss of a neighbour is reported to a large cluster")
            data = pack(names[:DOUBTS])
            for name, far in self._far.items():
                if far.peer.far and not far.lost and name not in names:
                    self.outgoing.add(name, DOUBT, b"", data, ())
            self._sending.soon()

    def _search_soon(self) -> None:
        if self._in_doubt:
            self._searches.soon()

    def _search(self) -> None:
        """The network may have healed."""
        for name, far in self._far.items():
            if far.lost and name in self.overlay.ring:
                self.ask(far.peer)

    def _beat(self) -> None:
        """Repeat what is overdue, and give up who has not answered. It counts beats, so a pause of this node hides nobody."""
        (due_round, due_cursor), self._due = self._due, (self._round, self._pushed)
        self._beat_number += 1
        self._report_witnessed(due_round)
        busy, searches = self._look_after_messages() or bool(self._witnessed), False
        overdue: list[_Far] = []
        for name, far in list(self._far.items()):
            peer = far.peer
            if far.given_up and peer.far:
                busy = True
                searches = searches or name in self.overlay.ring
                if not self._beat_number % SEARCH_BEATS:
                    self._forget_if_gone(far)
                    overdue.append(far)
            elif far.answered < far.asked:
                busy = True
                far.quiet += 1
                if self._has_had_its_time(far):
                    self._lose(far)
                elif far.asked <= due_round:
                    self._ask(far)
                if far.quiet >= TRIAL_BEATS and not far.given_up:
                    overdue.append(far)
            elif (peer.far or far.asks) and peer.has_seen is not self._pushed:
                seen = peer.has_seen or NOTHING
                busy = busy or not seen.includes(self._pushed)
                if not seen.includes(due_cursor):
                    self._ask(far)
        if searches and not self._beat_number % SEARCH_BEATS:
            self._ask_all()  # also those that answer, because their neighbours may be on the other side
        self._try_directly(overdue)
        if busy or self._trials:
            self._beats.soon()

    def _try_directly(self, overdue: list[_Far]) -> None:
        """Ask some members directly, first those that were not tried for the longest time."""
        for name, far in list(self._trials.items()):
            if self._beat_number > far.tried + self._patience:
                self._end_trial(name)
        self._successes *= bool(overdue)
        if (room := min(TRIALS + self._successes, MOST_TRIALS) - len(self._trials)) > 0:
            for far in sorted(overdue, key=attrgetter("tried")):
                name = far.peer.name
                if name in self.overlay.ring and name not in self._trials and self._owner.is_member(name):
                    self._trials[name], far.tried = far, self._beat_number
                    if not (room := room - 1):
                        break
        for name, far in self._trials.items():
            self._bypass(name)
            self._ask(far)

    def _bypass(self, name: str) -> None:
        self.overlay.bypass(name, self._bypass_s)
        self.overlay.send(BYPASS, b"", {name: b""})

    def _end_trial(self, name: str) -> None:
        """The direct way is no better."""
        self._trials.pop(name, None)
        self.overlay.bypass(name, 0)

    def _has_had_its_time(self, far: _Far) -> bool:
        if far.peer.name in self._in_doubt:
            return far.quiet > (self._patience if self._owner.is_member(far.peer.name) else HASTY_BEATS)
        return far.quiet > self._patience * (
            MORE_PATIENCE if self._beat_number <= self._disturbed_until else 1
        )

    def _look_after_messages(self) -> bool:
        """Returns whether any are unconfirmed. They outlast the loss of their receiver, which may have been out of reach only briefly."""
        busy = False
        for name, stalled in self.outgoing.beat():
            busy, far = True, self._far[name]
            if stalled > MESSAGE_PATIENCE * self._patience:
                self._give_up_messages(name)
                self._copies.news.set()
            elif stalled < STALLED_BEATS:
                far.probed = 0
            elif not far.probed:
                far.probed = self._round + 1
                self._ask(far)
        return busy

    def _give_up_messages(self, name: str) -> None:
        if count := sum(piece.kind == PUBLISHED for piece in self.outgoing.give_up(name)):
            self._log.warning("%s has not confirmed %d published messages, which may be lost", name, count)

    def _lose(self, far: _Far) -> None:
        peer = far.peer
        if not peer.far:  # its own link decides
            far.quiet, far.answered, far.probed = 0, far.asked, 0
            far.asks = far.lost = far.given_up = False
            return
        far.lost = far.given_up = True
        self._copies.failed(peer)
        if peer.name in self.overlay.ring:
            self._in_doubt.add(peer.name)
            self._forget_if_gone(far)

    def _forget_if_gone(self, far: _Far) -> None:
        peer = far.peer
        if self._owner.is_member(peer.name):
            return
        if peer.name in self.overlay.ring:
            self.strike(peer.name)
            self._owner.struck(peer)
        kept = peer.copy is not None and peer.copy.size() and self._clock.monotonic() < peer.seen_at + KEEP_S
        if peer.far and not kept:
            self.forget(peer.name)
            del self._copies.peers[peer.name]
