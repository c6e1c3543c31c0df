"""The handshake accepts only peers with the cookie, and decodes nothing before they have proven it."""

import hashlib
import hmac
import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.core import CookieError
from quorate.core.authentication import handshake
from quorate.core.authentication.cookie import Cookie
from quorate.core.authentication.handshake import (
    HELLO_BYTES,
    MAGIC,
    PROOF_BYTES,
    AcceptorHandshake,
    DialerHandshake,
    Encrypt,
    Event,
    Failed,
    Failure,
    Hello,
    Identified,
    Opened,
    Refusal,
    Role,
    State,
)
from quorate.core.authentication.ident import IDENT_LIMIT_BYTES, Ident
from quorate.core.authentication.route import EXPOSED, PROTECTED, ROUTE_BYTES
from quorate.core.values.frames import Lane

COOKIE = b"a cookie for tests"
DEADLINE = 105.0


def ident(name: str, **more: object) -> Ident:
    fields: dict[str, object] = {"creation": 7, "run": name[0].encode() * 16, **more}
    return Ident(name=name, **fields)  # type: ignore[arg-type]  # the fields are of the right types


def dialer(
    cookie: Cookie = COOKIE, nonce: bytes = b"d" * 32, lane: Lane = Lane.CONTROL, **hello: int
) -> DialerHandshake:
    machine = DialerHandshake(hello=Hello(Role.NODE, lane, nonce, **hello), cookie=cookie, deadline=DEADLINE)
    machine.connected(PROTECTED)
    return machine


def acceptor(
    cookie: Cookie = COOKIE, nonce: bytes = b"a" * 32, mine: set[bytes] | None = None
) -> AcceptorHandshake:
    machine = AcceptorHandshake(
        nonce=nonce,
        ident=ident("a@h:1"),
        cookie=cookie,
        deadline=DEADLINE,
        reflected=(mine or set()).__contains__,
    )
    machine.connected(PROTECTED)
    return machine


class Wire:
    """Both state machines and the bytes between them. Every authenticated peer is accepted."""

    def __init__(self, left: DialerHandshake, right: AcceptorHandshake, chunk: int = 10_000) -> None:
        self.left, self.right, self.chunk = left, right, chunk
        self.left_events: list[Event] = []
        self.right_events: list[Event] = []
        self.to_right = self.to_left = b""

    def run(self) -> "Wire":
        while True:
            forth, back = self.left.bytes_to_send(), self.right.bytes_to_send()
            if not forth and not back:
                return self
            self.to_right += forth
            self.to_left += back
            for start in range(0, len(forth), self.chunk):
                self.note_right(self.right.receive(forth[start : start + self.chunk]))
            for start in range(0, len(back), self.chunk):
                self.note_left(self.left.receive(back[start : start + self.chunk]))

    def note_left(self, events: list[Event]) -> None:
        self.left_events += events
        for event in events:
            if isinstance(event, Identified):
                self.left.identify(ident("d@h:2", token=b"t" * 16, attempt=3, lost=b"l" * 16))

    def note_right(self, events: list[Event]) -> None:
        self.right_events += events
        for event in events:
            if isinstance(event, Identified):
                self.right_events += self.right.accept()


def failure(events: list[Event]) -> Failed:
    assert len(events) == 1, events
    assert isinstance(events[0], Failed)
    return events[0]


@pytest.mark.parametrize("chunk", [1, 7, 43, 10_000])
@pytest.mark.parametrize("lane", list(Lane))
def test_two_nodes_with_one_cookie_open_and_know_each_other(chunk: int, lane: Lane) -> None:
    wire = Wire(dialer(lane=lane), acceptor(), chunk).run()
    assert wire.left_events == [Identified(ident("a@h:1")), Opened(3, b"")]
    assert wire.right_events == [
        Identified(ident("d@h:2", token=b"t" * 16, attempt=3, lost=b"l" * 16)),
        Opened(3, b""),
    ]
    assert wire.right.peer_hello == Hello(Role.NODE, lane, b"d" * 32)


def test_frames_that_come_with_the_verdict_are_handed_on() -> None:
    wire = Wire(dialer(), acceptor())
    last = b""
    while not wire.right_events:
        wire.note_right(wire.right.receive(wire.left.bytes_to_send()))
        last = wire.right.bytes_to_send()
        if not wire.right_events:
            wire.note_left(wire.left.receive(last))
    assert wire.left.receive(last + b"frames")[-1] == Opened(3, b"frames")


def test_another_cookie_is_refused_and_both_sides_know_why() -> None:
    wire = Wire(dialer(cookie=b"another cookie for tests"), acceptor()).run()
    assert failure(wire.right_events).failure is Failure.WRONG_COOKIE
    assert failure(wire.left_events).failure is Failure.WRONG_COOKIE
    assert failure(wire.left_events).refusal is Refusal.WRONG_COOKIE


def test_an_acceptor_gives_no_proof_to_whoever_has_given_none() -> None:
    """Otherwise, an attacker could make it sign hellos for use with other nodes."""
    wire = Wire(dialer(cookie=b"another cookie for tests"), acceptor()).run()
    assert len(wire.to_left) == HELLO_BYTES + 1


def test_an_acceptor_that_takes_any_proof_does_not_deceive_the_dialer() -> None:
    left = dialer()
    left.bytes_to_send()
    left.receive(Hello(Role.NODE, Lane.CONTROL, b"x" * 32).encode())
    events = left.receive(b"\0" + PROTECTED + b"p" * PROOF_BYTES)
    assert failure(events).failure is Failure.WRONG_COOKIE


def test_a_recorded_handshake_does_not_open_a_second_one() -> None:
    recorded = Wire(dialer(), acceptor()).run().to_right
    replayed = acceptor(nonce=b"b" * 32).receive(recorded)
    assert failure(replayed).failure is Failure.WRONG_COOKIE


def test_recorded_answers_of_an_acceptor_do_not_deceive_a_second_dialer() -> None:
    recorded = Wire(dialer(), acceptor()).run().to_left
    second = dialer(nonce=b"e" * 32)
    assert failure(second.receive(recorded)).failure is Failure.WRONG_COOKIE


def test_a_proof_sent_back_to_its_maker_is_no_proof() -> None:
    """The attacker has no cookie. It returns the dialer's own hello, and then the dialer's own proof."""
    left = dialer()
    hello = left.bytes_to_send()
    left.receive(hello)
    proof = left.bytes_to_send()
    assert len(proof) == ROUTE_BYTES + PROOF_BYTES
    assert failure(left.receive(b"\0" + proof)).failure is Failure.WRONG_COOKIE


def test_a_dial_that_is_led_back_to_the_node_that_made_it_is_refused() -> None:
    """The attacker connects a node's own dial with its own server, and so needs no cookie."""
    left = dialer(nonce=b"n" * 32)
    right = acceptor(mine={b"n" * 32})
    assert failure(right.receive(left.bytes_to_send())).failure is Failure.REFLECTED


@pytest.mark.parametrize("position", range(0, HELLO_BYTES, 5))
def test_a_hello_that_was_changed_on_its_way_opens_nothing(position: int) -> None:
    left, right = dialer(), acceptor()
    hello = bytearray(left.bytes_to_send())
    hello[position] ^= 1
    right.receive(bytes(hello))
    left.receive(right.bytes_to_send())
    right.receive(left.bytes_to_send())
    assert right.state is not State.IDENT
    assert not right.proven


def test_an_ident_that_was_changed_on_its_way_is_not_decoded(monkeypatch: pytest.MonkeyPatch) -> None:
    left, right = dialer(), acceptor()
    right.receive(left.bytes_to_send())
    left.receive(right.bytes_to_send())
    right.receive(left.bytes_to_send())
    answer = bytearray(right.bytes_to_send())
    answer[1 + ROUTE_BYTES + PROOF_BYTES + 4 + 6] ^= 1

    def decode(data: bytes) -> Ident:
        raise AssertionError(f"decoded {data!r}")

    monkeypatch.setattr(Ident, "decode", decode)
    assert failure(left.receive(bytes(answer))).failure is Failure.GARBAGE


@given(data=st.binary(max_size=400))
def test_nothing_of_a_stranger_is_decoded(data: bytes) -> None:
    """The peer knows the protocol but not the cookie, and sends random data instead of a proof and an identity."""
    right = acceptor()
    with pytest.MonkeyPatch.context() as patch:

        def decode(data: bytes) -> Ident:
            raise AssertionError(f"decoded {data!r}")

        patch.setattr(Ident, "decode", decode)
        events = right.receive(Hello(Role.NODE, Lane.CONTROL, b"s" * 32).encode() + data)
    assert not right.proven
    if len(data) >= ROUTE_BYTES + PROOF_BYTES:
        assert failure(events).failure is Failure.WRONG_COOKIE


@given(
    data=st.binary(max_size=300),
    start=st.sampled_from(["nothing", "hello"]),
    side=st.sampled_from(["dialer", "acceptor"]),
    chunk=st.integers(1, 300),
)
def test_garbage_ends_in_a_known_state_whatever_it_is(data: bytes, start: str, side: str, chunk: int) -> None:
    machine = dialer() if side == "dialer" else acceptor()
    events: list[Event] = []
    if start == "hello":
        events += machine.receive(Hello(Role.NODE, Lane.CONTROL, b"s" * 32).encode())
    for begin in range(0, len(data), chunk):
        events += machine.receive(data[begin : begin + chunk])
    assert machine.state in (State.HELLO, State.PROOF, State.FAILED)
    assert (machine.state is State.FAILED) == (len(events) == 1)
    assert all(isinstance(event, Failed) for event in events)
    assert len(machine.bytes_to_send()) <= HELLO_BYTES + ROUTE_BYTES + PROOF_BYTES + 1
    failed = machine.expire(DEADLINE) or events
    assert isinstance(failed[-1], Failed)
    assert machine.state is State.FAILED
    assert machine.receive(data) == []
    assert machine.eof() == []


def test_garbage_is_known_at_its_first_wrong_byte() -> None:
    """So an HTTP client is refused immediately, even if it sends fewer bytes than a hello has."""
    assert failure(acceptor().receive(b"GET")).failure is Failure.GARBAGE
    assert acceptor().receive(MAGIC[:3]) == []


@pytest.mark.parametrize(("low", "high"), [(4, 9), (1, 1)])
def test_a_peer_of_another_protocol_version_is_refused_and_both_know_the_versions(
    low: int, high: int
) -> None:
    right = acceptor()
    events = right.receive(dialer(version_min=low, version_max=high).bytes_to_send())
    assert failure(events).failure is Failure.VERSION
    assert failure(events).versions == (low, high)
    left = dialer()
    answer = Hello(Role.NODE, Lane.CONTROL, b"x" * 32, low, high).encode()
    assert failure(left.receive(answer)).versions == (low, high)
    assert len(right.bytes_to_send()) == HELLO_BYTES, "the other side learns the supported versions"


def test_a_peer_that_also_speaks_later_versions_is_met_at_ours() -> None:
    wire = Wire(dialer(version_min=1, version_max=9), acceptor()).run()
    assert wire.right_events[-1] == Opened(3, b"")


@pytest.mark.parametrize(
    "refusal", [Refusal.NAME_IN_USE, Refusal.DUPLICATE, Refusal.DRAINING, Refusal.UNWANTED]
)
def test_a_refusal_reaches_the_dialer(refusal: Refusal) -> None:
    left, right = dialer(), acceptor()
    while right.state is not State.DECIDING:
        right.receive(left.bytes_to_send())
        for event in left.receive(right.bytes_to_send()):
            assert isinstance(event, Identified)
            left.identify(ident("d@h:2"))
    assert failure(right.refuse(refusal)).refusal is refusal
    assert failure(left.receive(right.bytes_to_send())).refusal is refusal


def test_a_refusal_that_does_not_exist_is_garbage() -> None:
    left = dialer()
    left.receive(Hello(Role.NODE, Lane.CONTROL, b"x" * 32).encode())
    assert failure(left.receive(b"\xee")).failure is Failure.GARBAGE


def test_the_deadline_is_for_the_whole_handshake_and_dripping_bytes_do_not_move_it() -> None:
    right = acceptor()
    hello = dialer().bytes_to_send()
    for second in range(5):
        assert right.expire(100.0 + second) == []
        right.receive(hello[second : second + 1])
    assert failure(right.expire(DEADLINE)).failure is Failure.TIMEOUT


def test_a_peer_that_hangs_up_fails_the_handshake_once() -> None:
    right = acceptor()
    assert failure(right.eof()).failure is Failure.HUNG_UP
    assert right.eof() == []
    assert right.expire(DEADLINE) == []


def test_an_ident_over_the_limit_fails_before_it_is_held() -> None:
    left, right = dialer(), acceptor()
    right.receive(left.bytes_to_send())
    left.receive(right.bytes_to_send())
    events = right.receive(left.bytes_to_send() + (IDENT_LIMIT_BYTES + 1).to_bytes(4, "big"))
    assert failure(events).failure is Failure.TOO_LARGE


def test_an_ident_that_is_proven_but_unreadable_is_malformed(monkeypatch: pytest.MonkeyPatch) -> None:
    right = acceptor()
    monkeypatch.setattr(Ident, "encode", lambda self: b"\xc1")
    left = dialer()
    right.receive(left.bytes_to_send())
    left.receive(right.bytes_to_send())
    right.receive(left.bytes_to_send())
    assert failure(left.receive(right.bytes_to_send())).failure is Failure.MALFORMED


def test_bytes_before_the_verdict_are_against_the_rules() -> None:
    left, right = dialer(), acceptor()
    right.receive(left.bytes_to_send())
    left.receive(right.bytes_to_send())
    right.receive(left.bytes_to_send())
    left.receive(right.bytes_to_send())
    left.identify(ident("d@h:2"))
    right.receive(left.bytes_to_send())
    assert right.state is State.DECIDING
    assert failure(right.receive(b"x")).failure is Failure.GARBAGE


def test_an_acceptor_that_answers_as_a_client_or_for_another_lane_is_garbage() -> None:
    for hello in (Hello(Role.CLIENT, Lane.CONTROL, b"x" * 32), Hello(Role.NODE, Lane.SIGNALS, b"x" * 32)):
        assert failure(dialer().receive(hello.encode())).failure is Failure.GARBAGE


def test_an_empty_cookie_is_refused() -> None:
    with pytest.raises(CookieError, match="empty"):
        dialer(cookie=b"")


OLD, NEW, THIRD = (
    b"the old cookie of the tests",
    b"the new cookie of the tests",
    b"a third cookie of the tests",
)
GOLDEN_IDENT = (
    b"\x8d\xa4name\xa5a@h:1\xa8creation\x07\xa3run\xc4\x10aaaaaaaaaaaaaaaa\xa8featu"
    b"res\x90\xadcontrol_limit\x00\xacsignal_limit\x00\xa5token\xc4\x00\xa7attempt\x00"
    b"\xa4lost\xc4\x00\xa7cluster\xc4\x00\xa3led\xc2\xa9temporary\xc2\xa9on_demand\xc2"
)
HELD = [[OLD], [OLD, NEW], [NEW, OLD], [NEW], [THIRD, NEW]]


def test_two_sides_open_exactly_if_they_share_a_cookie() -> None:
    for left, right in itertools.product(HELD, HELD):
        wire = Wire(dialer(left), acceptor(right)).run()
        expected = State.OPEN if set(left) & set(right) else State.FAILED
        assert (wire.left.state, wire.right.state) == (expected, expected), (left, right)


@pytest.mark.parametrize("position", [ROUTE_BYTES, ROUTE_BYTES + PROOF_BYTES - 1])
def test_a_proof_of_which_one_half_was_changed_opens_nothing(position: int) -> None:
    left, right = dialer(), acceptor()
    right.receive(left.bytes_to_send())
    left.receive(right.bytes_to_send())
    proof = bytearray(left.bytes_to_send())
    proof[position] ^= 1
    right.receive(bytes(proof))
    assert failure(left.receive(right.bytes_to_send())).failure is Failure.WRONG_COOKIE


def test_an_impostor_cannot_test_a_guess_without_scrypt() -> None:
    left = dialer()
    theirs = Hello(Role.NODE, Lane.CONTROL, b"x" * 32).encode()
    signed = b"quorate 2 dialer\0" + left.bytes_to_send() + theirs + PROTECTED
    left.receive(theirs)
    proof = left.bytes_to_send()
    key = hashlib.scrypt(COOKIE, salt=b"quorate cookie", n=4096, r=8, p=1, dklen=32)
    assert hmac.digest(COOKIE, signed, "sha256")[:16] not in proof
    assert hmac.digest(key, signed, "sha256")[:16] * 2 == proof[ROUTE_BYTES:]


def proofs(left_route: bytes, right_route: bytes) -> Wire:
    left, right = dialer(), acceptor()
    left.connected(left_route)
    right.connected(right_route)
    return Wire(left, right).run()


@pytest.mark.parametrize("routes", [(EXPOSED, EXPOSED), (EXPOSED, PROTECTED), (PROTECTED, EXPOSED)])
def test_either_side_gets_encryption_before_any_identity_is_sent(routes: tuple[bytes, bytes]) -> None:
    wire = proofs(*routes)
    key = hashlib.scrypt(COOKIE, salt=b"quorate cookie", n=4096, r=8, p=1, dklen=32)
    hellos = b"QUORUM\0\2\0\3\1\1" + b"d" * 32, b"QUORUM\0\2\0\3\1\1" + b"a" * 32

    def mac(label: bytes, *parts: bytes) -> bytes:
        return hmac.digest(key, b"quorate 2 " + label + b"\0" + b"".join(hellos + parts), "sha256")

    proof = mac(b"dialer", routes[0])[:16] * 2
    assert wire.to_right == hellos[0] + routes[0] + proof
    assert wire.to_left == hellos[1] + b"\0" + routes[1] + mac(b"acceptor", routes[0], proof, routes[1])
    secret = mac(b"encryption", routes[0], proof, routes[1])
    assert wire.left_events == [Encrypt(secret, server=True, rest=b"")]
    assert wire.right_events == [Encrypt(secret, server=False, rest=b"")]


@pytest.mark.parametrize(
    "change", [(EXPOSED, PROTECTED), (b"QUORUM\0\2\0\3", b"QUORUM\0\2\0\2")], ids=["route", "version"]
)
@pytest.mark.parametrize("directions", [["forth"], ["back"], ["forth", "back"]])
def test_a_relay_cannot_force_clear_text(change: tuple[bytes, bytes], directions: list[str]) -> None:
    left, right = dialer(), acceptor()
    left.connected(EXPOSED)
    right.connected(EXPOSED)
    for direction, sender, receiver in [("forth", left, right), ("back", right, left)] * 3:
        data = sender.bytes_to_send()
        assert b"a@h:1" not in data
        receiver.receive(data.replace(*change, 1) if direction in directions else data)
    assert not left.proven
    assert right.state in (State.PROOF, State.ENCRYPTING, State.FAILED)


@pytest.mark.parametrize("old", ["dialer", "acceptor"])
def test_a_peer_of_version_2_is_met_in_clear_text(old: str, monkeypatch: pytest.MonkeyPatch) -> None:
    left, right = dialer(version_max=2 if old == "dialer" else 3), acceptor()
    left.connected(EXPOSED)
    right.connected(EXPOSED)
    for side, sender, receiver in [("acceptor", left, right), ("dialer", right, left)]:
        monkeypatch.setattr(handshake, "VERSION_MAX", 2 if side == old else 3)
        receiver.receive(sender.bytes_to_send())
    wire = Wire(left, right).run()
    assert wire.left_events[-1] == wire.right_events[-1] == Opened(2, b"")


def test_the_bytes_of_version_2_never_change(monkeypatch: pytest.MonkeyPatch) -> None:
    """If this fails, raise the version. The identity may gain fields, so a fixed one stands in for it."""
    monkeypatch.setattr(Ident, "encode", lambda self: GOLDEN_IDENT)
    monkeypatch.setattr(handshake, "VERSION_MAX", 2)
    wire = Wire(dialer([OLD, NEW], version_max=2), acceptor(NEW)).run()
    assert wire.left.ident == wire.right.ident == ident("a@h:1")
    size = len(GOLDEN_IDENT).to_bytes(4, "big")
    assert wire.to_right == b"".join(
        [
            b"QUORUM\0\2\0\2\1\1" + b"d" * 32,
            bytes.fromhex("b4fc749302e66691e786caca2ea62cf82a71cc39e4c8827aeb1817ab77b280f0"),
            size + GOLDEN_IDENT,
            bytes.fromhex("c7f3b1fe9f6f4b847b88893a23b2ee168836b746d6b7e2a55e4415b177e7f320"),
        ]
    )
    assert wire.to_left == b"".join(
        [
            b"QUORUM\0\2\0\2\1\1" + b"a" * 32,
            b"\0" + bytes.fromhex("fd2a092deee164eb8648303b9762613d05fa01cd3e50e211d43efc81365b77b7"),
            size + GOLDEN_IDENT,
            bytes.fromhex("fe58ccda7f51c31471c3bd4fc0f39cfab06ce4a495e82a4ebb5e26553e6a3a8b"),
            b"\0",
        ]
    )
