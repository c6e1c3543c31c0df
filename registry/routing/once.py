"""The caller's side of a call with a key: it is repeated until its outcome is known. `durable/kept_replies.py` is the other side.

The call goes to a variant of the method, with two more arguments in front. The first is the *token*: digests of the key, and of the
method with its arguments. The second is None, or in a repetition the time of the first attempt. The variant returns a kind and a body:
those of an encoded reply, or one of the refusals below and a text.
"""

from contextlib import suppress
from hashlib import blake2b
from types import FunctionType
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from quorate.consensus import OutcomeUnknown
from quorate.core import (
    CallCycle,
    CallTimeout,
    GenServer,
    NoProcess,
    NotCallable,
    QuorateError,
    Ref,
    canonical,
    method_name,
)
from quorate.core.goals import reachable
from quorate.core.runtime.signatures import signature
from quorate.core.servers.late_calls import Variant
from quorate.core.servers.repeats import KEYED, repeat
from quorate.core.values.canonical import fingerprint
from quorate.registry.errors import KeyReused, PartlyDone, TooManyKeys

from .messages import decode_answer

ONCE = " (with a key)"
DIGEST_BYTES = 16  # of each half of a token. It is stored, as are the kinds
BEGUN, REUSED, FULL, FORGOTTEN = range(-1, -5, -1)
_REFUSALS: dict[int, type[QuorateError]] = {BEGUN: PartlyDone, REUSED: KeyReused, FULL: TooManyKeys}

S_co = TypeVar("S_co", bound=GenServer, covariant=True)


def by_position(
    method: Any, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """The name and the arguments of a call, so that `pay(5)` equals `pay(amount=5)`."""
    if kwargs:
        with suppress(TypeError, ValueError):  # the owner reports it
            bound = signature(method).bind(name, *args, **kwargs)
            return bound.args, bound.kwargs
    return (name, *args), kwargs


class OnceRef(Ref[S_co]):
    """A reference whose calls carry a key. See `Ref.once`."""

    __slots__ = ("_digest", "_key", "_ref")

    def __init__(self, ref: Ref[S_co], key: object) -> None:
        if key is None or key in ("", b""):
            raise ValueError(
                f'once() needs a key that tells this call from others, such as "payment-17", not {key!r}'
            )
        self._kernel, self._timeout_s = ref._kernel, ref._timeout_s
        self._ref, self._key = ref, key
        self._digest = blake2b(canonical(key), digest_size=DIGEST_BYTES).digest()

    if not TYPE_CHECKING:  # the signatures are those of `Ref`

        @property
        def pid(self):
            return self._ref.pid

        def call(self, method, /, *args, **kwargs):
            """See `Ref.once`."""
            if type(method) is not FunctionType or method not in self._kernel.call_types.settled:
                self._kernel.call_types.calling(method)
            return self._call(method, args, kwargs)

        def cast(self, *args, **kwargs):
            """Raises `TypeError`."""
            self._only_calls()

        send = stream = cast

    def _only_calls(self) -> NoReturn:
        raise TypeError(
            f"only `call` can have a key, so nothing was sent: use ref.once({self._key!r:.100}).call(...)"
        )

    async def _call(self, method: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        kernel, name, limit_s = self._kernel, method_name(method), self._timeout_s
        variant = Variant(name + ONCE, drops_late=hasattr(method, "_quorate_drops_late"))
        token = self._digest + fingerprint(
            kernel.codec, *by_position(method, name, args, kwargs), DIGEST_BYTES
        )
        first = kernel.clock.wall()

        async def attempt(left_s: float | None, again: bool) -> tuple[int, bytes]:
            if again:
                reachable("routing: a call with a key is repeated")
            call: Any = (self._ref.within(left_s) if again else self._ref).call
            kind, body = await call(variant, token, first if again else None, *args, **kwargs)
            if kind == FULL:
                raise self._refusal(name, kind, body)
            return kind, body

        try:
            kind, body = await repeat(kernel, KEYED, limit_s, attempt)
        except CallTimeout as error:
            if error.outcome == "no":
                raise
            raise self._unknown(name, str(error)) from None
        except OutcomeUnknown as error:
            why = str(error) if error.__cause__ is None else f"{error}; then {error.__cause__}"
            if limit_s is not None and not isinstance(error.__cause__, NoProcess | CallCycle):
                why = f"no reply within {limit_s:g} s; last: {why}"
            raise self._unknown(name, why) from None
        except NotCallable as error:
            if error.method != variant.__name__:
                raise
            text = f"{error}. A call with a key needs a public method of a Durable class, on a node of this release"
            raise NotCallable(text, reason=error.reason, method=name) from None
        if kind < 0:
            raise self._refusal(name, kind, body)
        value, raised = decode_answer(kernel.codec, kind, body)
        if raised is not None:
            plain: Any = self._ref
            plain._failed(name, raised)
            raise raised
        return value

    def _refusal(self, name: str, kind: int, text: bytes) -> QuorateError:
        return _REFUSALS.get(kind, CallTimeout)(f"{self._described(name)} {text.decode()}")

    def _unknown(self, name: str, why: str) -> CallTimeout:
        return CallTimeout(
            f"{self._described(name)} can be repeated with that key, to learn its outcome: {why}"
        )

    def _described(self, name: str) -> str:
        return f"the call of {name} with the key {self._key!r:.100} to {self._ref}"

    def once(self, key: object) -> "OnceRef[S_co]":
        """The same reference with another key."""
        return OnceRef(self._ref, key)

    def within(self, timeout_s: float | None) -> "OnceRef[S_co]":
        """See `Ref.within`."""
        return OnceRef(self._ref.within(timeout_s), self._key)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, OnceRef) and (self._ref, self._digest) == (other._ref, other._digest)

    def __hash__(self) -> int:
        return hash((self._ref, self._digest))

    def __repr__(self) -> str:
        return f"{self._ref}.once({self._key!r:.100})"
