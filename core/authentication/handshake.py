"""The handshake of one connection, as a pure state machine: bytes in, bytes and events out, time as an argument.

    dialer                                        acceptor
    HELLO  magic, versions, role, lane, nonce  ─▶
                                               ◀─  HELLO  (the same, with its own nonce)
    ROUTE | PROOF  HMAC(key, "dialer"), twice  ─▶  chooses a key that both have
    checks it                                  ◀─  0 | ROUTE | PROOF  HMAC(key, "acceptor")
        if the routes ask for it, the rest is inside TLS, whose key is HMAC(key, "encryption")
                                               ◀─  IDENT  length, msgpack, MAC
    IDENT  length, msgpack, MAC                ─▶  decides
                                               ◀─  0, and frames follow; or a refusal

Until the peer has proven that it has the cookie, only fields of fixed size and position are read. Each HMAC (SHA-256)
covers both nonces, the versions, the roles, the lane, and the routes that were sent before it. So a recorded handshake fails
against a fresh nonce, a reflected proof fails because of its label, and an attacker cannot force an older version or clear
text. The MAC of IDENT covers the same, so it belongs to this handshake and to the peer that gave the proof. A refusal is one
byte. The first ten bytes of HELLO have the same layout in all versions, so that any two versions can report that they do not
match.

The dialer's proof has 128 bits for each of its two keys (`cookie.py`), or the same bits twice if it has one. Whoever
gets a proof can test guesses of the cookie, and one side has to be first. It is the dialer, so that strangers get
nothing by connecting. With certificates (`tls.py`), the handshake begins only after that of the peer is verified.

`route.py` says which connections are encrypted, and `encryption.py` how. That begins after both proofs, so strangers cause no
TLS work, and its key comes from the same key as they do, so it offers no cheaper test of a guess. The acceptor is the client of
TLS, which saves a round trip. Version 2, that of 0.7.0, has no routes and no encryption.

`Identified` is returned only after both the proof and the MAC of IDENT have been verified.
"""

import hashlib
import hmac
import ssl
import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, IntEnum

from quorate.core.errors import DecodeError
from quorate.core.values.frames import Lane

from .cookie import Cookie, keys_of
from .ident import IDENT_LIMIT_BYTES, Ident
from .route import EXPOSED, needs_encryption

MAGIC = b"QUORUM"
VERSION_MIN = 2
VERSION_MAX = 3
_VERSION_OF_ROUTES = 3
NONCE_BYTES = 32
PROOF_BYTES = 32
_HELLO = struct.Struct(f">{len(MAGIC)}sHHBB{NONCE_BYTES}s")
HELLO_BYTES = _HELLO.size
_LENGTH = struct.Struct(">I")
_PROCEED = 0
_HALF = PROOF_BYTES // 2
_TLS_RECORDS = (b"\x15\x03", b"\x16\x03")  # how an alert and a handshake of TLS begin


class Role(IntEnum):
    """What kind of program the sender is."""

    NODE = 1
    CLIENT = 2  # a command-line client: sends requests, and never becomes a peer


class Refusal(IntEnum):
    """Why an acceptor refuses a connection. Sent as one byte."""

    WRONG_COOKIE = 1
    NAME_IN_USE = 2
    DUPLICATE = 3  # another connection between these two nodes takes precedence; not an error
    DRAINING = 4
    UNWANTED = 5  # the acceptor has called `disconnect` for the dialer
    OTHER_CLUSTER = 6
    TOPOLOGY = 7
    MISNAMED = 8  # the dialer's certificate does not name the node that it claims to be
    NOT_RELAYED = 9  # the acceptor may not, or cannot, reach the node that the dialer has asked for
    NOTHING_LISTENS = 10  # at the address of that node


class Failure(Enum):
    """Why a handshake failed. The values are the names of counters."""

    GARBAGE = "garbage"  # the peer is not a quorate node, or violates the protocol
    VERSION = "version"
    TLS = "tls"  # the peer uses TLS, and this side does not
    NO_ENCRYPTION = "no_encryption"  # the connection needs it, and this side's `ssl` has no pre-shared keys
    WRONG_COOKIE = "wrong_cookie"
    REFLECTED = "reflected"  # this node received its own HELLO
    TOO_LARGE = "too_large"  # IDENT over its limit
    MALFORMED = "malformed"  # IDENT is authentic but invalid
    REFUSED = "refused"  # by either side's `Refusal`
    TIMEOUT = "timeout"
    HUNG_UP = "hung_up"


class State(Enum):
    """The state of a handshake. It only moves down this list, and ends in one of the last two states."""

    HELLO = "waiting for the peer's hello"
    PROOF = "waiting for the peer's proof"
    ENCRYPTING = "beginning to encrypt"
    IDENT = "waiting for the peer's identity"
    DECIDING = "deciding whether to accept the peer"
    VERDICT = "waiting for the peer to accept"
    OPEN = "done: frames follow"
    FAILED = "over"


@dataclass(frozen=True, slots=True)
class Hello:
    """The first message of each side."""

    role: Role
    lane: Lane
    nonce: bytes
    version_min: int = VERSION_MIN
    version_max: int = VERSION_MAX

    def encode(self) -> bytes:
        return _HELLO.pack(MAGIC, self.version_min, self.version_max, self.role, self.lane, self.nonce)


@dataclass(frozen=True, slots=True)
class Encrypt:
    """The caller writes `bytes_to_send`, begins TLS with this key, and calls `encrypted`. `rest` belongs to TLS already."""

    key: bytes = field(repr=False)
    server: bool
    rest: bytes


@dataclass(frozen=True, slots=True)
class Identified:
    """The peer has proven the cookie and identified itself. The caller calls `identify`, `accept` or `refuse`."""

    ident: Ident


@dataclass(frozen=True, slots=True)
class Opened:
    """Both sides have accepted. `rest` holds the bytes of frames that have already arrived."""

    version: int
    rest: bytes


@dataclass(frozen=True, slots=True)
class Failed:
    """The handshake failed. `detail` is for the log, and `refusal` is set if one was sent or received.

    If the versions do not match, `versions` are the lowest and highest that the peer supports.
    """

    failure: Failure
    detail: str
    refusal: Refusal | None = None
    versions: tuple[int, int] | None = None


Event = Encrypt | Identified | Opened | Failed


class Handshake:
    """The common part of `DialerHandshake` and `AcceptorHandshake`."""

    def __init__(self, *, cookie: Cookie, deadline: float) -> None:
        self.state = State.HELLO
        self.deadline = deadline
        self.peer_hello: Hello | None = None
        self.ident: Ident | None = None  # the peer's
        self.version = 0
        self._keys = keys_of(cookie).each
        self._key = b""  # the one that both sides have
        self._transcript = b""  # both hellos, then the dialer's route and proof, then the acceptor's route
        self._route = EXPOSED
        self._in = bytearray()
        self._out = bytearray()
        self._events: list[Event] = []

    # -- for the caller -------------------------------------------------------------------------------------

    def connected(self, route: bytes) -> None:
        """The connection is made, and this side sees it on that route."""
        self._route = route

    def encrypted(self) -> None:
        """The caller has begun TLS. From now on, it passes only what TLS has decrypted."""
        assert self.state is State.ENCRYPTING, self.state
        self._expect_ident()

    def receive(self, data: bytes) -> list[Event]:
        """Process bytes from the peer. Any input leads to a known state, and only a limited amount is buffered."""
        if self.state is State.FAILED:
            return []
        assert self.state is not State.OPEN, "the bytes of an open connection are frames"
        self._in += data
        while self.state not in (State.OPEN, State.FAILED) and self._step():
            pass
        return self._take_events()

    def bytes_to_send(self) -> bytes:
        """Return the bytes to write to the peer now. Call it after a failure too, before closing."""
        out = bytes(self._out)
        self._out.clear()
        return out

    def eof(self) -> list[Event]:
        """The peer closed the connection."""
        return self._over(
            Failure.HUNG_UP, f"the peer closed the connection while this side was {self.state.value}"
        )

    def expire(self, now: float) -> list[Event]:
        """Fail if the deadline has passed. `now` and `deadline` are monotonic times in seconds."""
        if now < self.deadline:
            return []
        return self._over(Failure.TIMEOUT, f"the handshake timed out while this side was {self.state.value}")

    @property
    def proven(self) -> bool:
        """Whether the peer has proven that it has the cookie."""
        return self.state not in (State.HELLO, State.PROOF, State.FAILED)

    # -- steps of both sides -------------------------------------------------------------------------------

    def _step(self) -> bool:
        """Take the next step if enough bytes have arrived. Returns whether to try another."""
        match self.state:
            case State.HELLO:
                return self._step_hello()
            case State.PROOF:
                return self._step_proof()
            case State.IDENT:
                return self._step_ident()
            case State.VERDICT:
                return self._step_verdict()
            case _:
                if self._in:
                    self._fail(Failure.GARBAGE, "the peer sent data out of turn")
                return False

    def _step_hello(self) -> bool:
        if self._in.startswith(_TLS_RECORDS):
            self._out += MAGIC  # makes the peer's TLS fail with an error that it can explain
            self._fail(Failure.TLS, "the peer uses TLS, and this side does not")
            return False
        if self._in[: len(MAGIC)] != MAGIC[: len(self._in)]:
            self._fail(Failure.GARBAGE, "the peer is not a quorate node: it sent other bytes than expected")
            return False
        if len(self._in) < HELLO_BYTES:
            return False
        raw = self._take(HELLO_BYTES)
        _, low, high, role, lane, nonce = _HELLO.unpack(raw)
        self._heard_hello(raw, low, high)
        if min(VERSION_MAX, high) < max(VERSION_MIN, low):
            detail = f"the peer supports protocol versions {low} to {high}, this node {VERSION_MIN} to {VERSION_MAX}"
            self._fail(Failure.VERSION, detail, versions=(low, high))
            return False
        if role not in set(Role) or lane not in set(Lane):
            self._fail(Failure.GARBAGE, f"the peer sent an unknown role ({role}) or lane ({lane})")
            return False
        self.version = min(VERSION_MAX, high)
        self.peer_hello = Hello(Role(role), Lane(lane), nonce, low, high)
        self._greeted(self.peer_hello)
        return True

    def _step_ident(self) -> bool:
        if len(self._in) < _LENGTH.size:
            return False
        (size,) = _LENGTH.unpack_from(self._in)
        if size > IDENT_LIMIT_BYTES:
            self._fail(
                Failure.TOO_LARGE,
                f"the peer's identity message has {size} bytes, over the limit of {IDENT_LIMIT_BYTES}",
            )
            return False
        if len(self._in) < _LENGTH.size + size + PROOF_BYTES:
            return False
        self._take(_LENGTH.size)
        body = self._take(size)
        if not hmac.compare_digest(
            self._take(PROOF_BYTES), self._mac(self._key, self._peer_label() + " ident", body)
        ):
            self._fail(Failure.GARBAGE, "the peer's identity message was altered in transit")
            return False
        try:
            self.ident = Ident.decode(body)
        except DecodeError as error:
            self._fail(Failure.MALFORMED, f"the peer's identity message is invalid: {error}")
            return False
        self.state = State.DECIDING
        self._events.append(Identified(self.ident))
        return True

    def _own_route(self) -> bytes:
        """The route as it is sent. Empty in version 2, and then so is the peer's."""
        return self._route if self.version >= _VERSION_OF_ROUTES else b""

    def _after_proofs(self, peer_route: bytes, *, server: bool) -> None:
        """Continue in clear text, or ask the caller for TLS."""
        if self.version < _VERSION_OF_ROUTES or not needs_encryption(self._route, peer_route):
            self._expect_ident()
        elif not ssl.HAS_PSK_TLS13:
            self._fail(
                Failure.NO_ENCRYPTION,
                f"this Python cannot encrypt with the cookie, because {ssl.OPENSSL_VERSION} has no pre-shared keys "
                "for TLS 1.3: use a Python that is built with OpenSSL, or give all nodes certificates (tls=)",
            )
        else:
            self.state = State.ENCRYPTING
            self._events.append(
                Encrypt(self._mac(self._key, "encryption"), server, self._take(len(self._in)))
            )

    def _expect_ident(self) -> None:
        self.state = State.IDENT

    def _mac(self, key: bytes, label: str, body: bytes = b"") -> bytes:
        """Return the HMAC of the label, the transcript and `body`. Only `body` varies in length for a given label."""
        return hmac.digest(
            key, b"quorate 2 " + label.encode() + b"\0" + self._transcript + body, hashlib.sha256
        )

    def _choose_key(self, label: str, *proofs: bytes) -> bool:
        """Find the key that has made one of the peer's proofs. Returns False if there is none."""
        for key in self._keys:
            mac = self._mac(key, label)
            if any(hmac.compare_digest(proof, mac[: len(proof)]) for proof in proofs):
                self._key = key
                return True
        return False

    def _send_ident(self, ident: Ident) -> None:
        body = ident.encode()
        if len(body) > IDENT_LIMIT_BYTES:
            raise ValueError(
                f"the identity message has {len(body)} bytes, over the limit of {IDENT_LIMIT_BYTES}"
            )
        self._out += _LENGTH.pack(len(body)) + body + self._mac(self._key, self._own_label() + " ident", body)

    def _open(self) -> None:
        self.state = State.OPEN
        self._events.append(Opened(self.version, self._take(len(self._in))))

    def _over(self, failure: Failure, detail: str) -> list[Event]:
        if self.state not in (State.OPEN, State.FAILED):
            self._fail(failure, detail)
        return self._take_events()

    def _fail(
        self,
        failure: Failure,
        detail: str,
        refusal: Refusal | None = None,
        versions: tuple[int, int] | None = None,
    ) -> None:
        self.state = State.FAILED
        self._in.clear()
        self._events.append(Failed(failure, detail, refusal, versions))

    def _take(self, size: int) -> bytes:
        taken = bytes(self._in[:size])
        del self._in[:size]
        return taken

    def _take_events(self) -> list[Event]:
        events, self._events = self._events, []
        return events

    # -- steps that differ between the sides ---------------------------------------------------------------

    def _heard_hello(self, raw: bytes, low: int, high: int) -> None:
        raise NotImplementedError

    def _greeted(self, peer: Hello) -> None:
        raise NotImplementedError

    def _step_proof(self) -> bool:
        raise NotImplementedError

    def _step_verdict(self) -> bool:
        raise NotImplementedError

    def _own_label(self) -> str:
        raise NotImplementedError

    def _peer_label(self) -> str:
        raise NotImplementedError


class DialerHandshake(Handshake):
    """The side that connected. After `Identified`, the caller calls `identify` or closes the connection."""

    def __init__(self, *, hello: Hello, cookie: Cookie, deadline: float) -> None:
        super().__init__(cookie=cookie, deadline=deadline)
        self.hello = hello
        self._raw = hello.encode()
        self._out += self._raw

    def identify(self, ident: Ident) -> None:
        """Send this node's identity, and wait for the acceptor's decision."""
        assert self.state is State.DECIDING, self.state
        self._send_ident(ident)
        self.state = State.VERDICT

    def _heard_hello(self, raw: bytes, low: int, high: int) -> None:
        self._transcript = self._raw + raw

    def _greeted(self, peer: Hello) -> None:
        if peer.role is not Role.NODE or peer.lane is not self.hello.lane:
            self._fail(Failure.GARBAGE, "the peer replied with the wrong role or lane")
            return
        self._transcript += self._own_route()
        proof = b"".join(self._mac(key, "dialer")[:_HALF] for key in (self._keys[0], self._keys[-1]))
        self._out += self._own_route() + proof
        self._transcript += proof
        self.state = State.PROOF

    def _step_proof(self) -> bool:
        if not self._in:
            return False
        if self._in[0] != _PROCEED:
            self._refused(self._in[0])
            return False
        route_bytes = len(self._own_route())
        if len(self._in) < 1 + route_bytes + PROOF_BYTES:
            return False
        self._take(1)
        peer_route = self._take(route_bytes)
        self._transcript += peer_route
        if not self._choose_key("acceptor", self._take(PROOF_BYTES)):
            self._fail(
                Failure.WRONG_COOKIE,
                "the peer accepted this node's proof of the cookie, but its own is wrong",
            )
            return False
        self._after_proofs(peer_route, server=True)
        return True

    def _step_verdict(self) -> bool:
        if not self._in:
            return False
        code = self._take(1)[0]
        if code == _PROCEED:
            self._open()
        else:
            self._refused(code)
        return False

    def _refused(self, code: int) -> None:
        try:
            refusal = Refusal(code)
        except ValueError:
            self._fail(Failure.GARBAGE, f"the peer refused for an unknown reason ({code})")
            return
        if refusal is Refusal.WRONG_COOKIE:
            self._fail(Failure.WRONG_COOKIE, "the peer has a different cookie", refusal)
        else:
            self._fail(Failure.REFUSED, f"the peer refused: {refusal.name.lower()}", refusal)

    def _own_label(self) -> str:
        return "dialer"

    def _peer_label(self) -> str:
        return "acceptor"


class AcceptorHandshake(Handshake):
    """The side that was dialled. After `Identified`, the caller calls `accept` or `refuse`, immediately or later.

    `reflected(nonce)` returns whether a nonce belongs to one of this node's own dials. Then it received its own HELLO.
    """

    def __init__(
        self,
        *,
        nonce: bytes,
        ident: Ident,
        cookie: Cookie,
        deadline: float,
        reflected: Callable[[bytes], bool] = lambda nonce: False,
    ) -> None:
        super().__init__(cookie=cookie, deadline=deadline)
        self._nonce = nonce
        self._ident = ident
        self._reflected = reflected

    def accept(self) -> list[Event]:
        """Accept the connection. Frames may follow immediately."""
        assert self.state is State.DECIDING, self.state
        self._out += bytes((_PROCEED,))
        self._open()
        return self._take_events()

    def refuse(self, refusal: Refusal) -> list[Event]:
        """Refuse the connection. The caller then writes `bytes_to_send` and closes it."""
        assert self.state is State.DECIDING, self.state
        self._out += bytes((refusal,))
        self._fail(Failure.REFUSED, f"refused: {refusal.name.lower()}", refusal)
        return self._take_events()

    def _heard_hello(self, raw: bytes, low: int, high: int) -> None:
        lane = raw[len(MAGIC) + 5]  # returned unchanged; `_step_hello` checks it later
        own = _HELLO.pack(MAGIC, VERSION_MIN, VERSION_MAX, Role.NODE, lane, self._nonce)
        self._out += own
        self._transcript = raw + own

    def _greeted(self, peer: Hello) -> None:
        if self._reflected(peer.nonce):
            self._fail(Failure.REFLECTED, "this node has connected to itself")
            return
        self.state = State.PROOF

    def _step_proof(self) -> bool:
        route_bytes = len(self._own_route())
        if len(self._in) < route_bytes + PROOF_BYTES:
            return False
        peer_route = self._take(route_bytes)
        self._transcript += peer_route
        proof = self._take(PROOF_BYTES)
        if not self._choose_key("dialer", proof[:_HALF], proof[_HALF:]):
            self._out += bytes((Refusal.WRONG_COOKIE,))
            self._fail(Failure.WRONG_COOKIE, "the peer has a different cookie", Refusal.WRONG_COOKIE)
            return False
        self._transcript += proof + self._own_route()
        self._out += bytes((_PROCEED,)) + self._own_route()
        self._out += self._mac(self._key, "acceptor")
        self._after_proofs(peer_route, server=False)
        return True

    def _expect_ident(self) -> None:
        self._send_ident(self._ident)
        super()._expect_ident()

    def _step_verdict(self) -> bool:
        raise AssertionError("an acceptor never waits for a verdict")

    def _own_label(self) -> str:
        return "acceptor"

    def _peer_label(self) -> str:
        return "dialer"
