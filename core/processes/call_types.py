"""What a node does about the types of a method that it calls: it exports them, and warns of values that work only locally.

A local call to a plain server shares its values, and must stay as cheap as two function calls. So only the first calls of each
method come here, and callers test `settled` themselves, but only for functions: other objects may have no hash.
A server that is not exported may be meant for this node alone, and can take any object.
"""

from collections.abc import Callable, Mapping
from types import FunctionType
from typing import Any

from quorate.core.errors import EncodeError, TooLarge
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.values.codec import Codec
from quorate.core.values.exports import Exports
from quorate.core.values.pid import Pid

log = SafeLogger("quorate.process")

CHECKED_CALLS = 16  # of each method of a plain server
METHODS_LIMIT = 10_000  # that are remembered


class CallTypes:
    """Each node has one. `find` returns the cell of a local process."""

    def __init__(self, exports: Exports, codec: Codec, find: Callable[[Pid], object]) -> None:
        self.settled: set[object] = set()  # the methods for which `calling` has nothing more to do
        self._exports = exports
        self._codec = codec
        self._find = find
        self._calls: dict[object, int] = {}
        self._warned: set[tuple[str, str]] = set()

    def calling(
        self,
        method: Any,
        to: object = None,
        args: tuple[Any, ...] = (),
        kwargs: Mapping[str, Any] | None = None,
    ) -> bool:
        """Export the types of a method. If `to` is the pid of an exported server here, check the arguments and return True."""
        method = getattr(method, "__func__", method)
        if not isinstance(method, FunctionType) or method in self.settled:
            return False
        self._exports.infer(method)
        if len(self._calls) >= METHODS_LIMIT:
            self._calls.clear()
            self.settled.clear()
        count = self._calls[method] = self._calls.get(method, 0) + 1
        if to is None or count >= CHECKED_CALLS:
            self.settled.add(method)
        server = getattr(self._find(to), "server", None) if type(to) is Pid else None
        if not self._exports.is_explicit(type(server)):
            return False
        self.encoded(method.__qualname__, args, kwargs or {})
        return True

    def returned(self, method: Any, result: object) -> object:
        """Check the result of a call for which `calling` has returned True, and return it."""
        try:
            self._codec.encode_attached([result], [], "the reply")
        except (EncodeError, TooLarge) as error:
            self._warn(method.__qualname__, "would lose its result", error)
        return result

    def encoded(
        self, called: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> tuple[bytes, list[bytes]] | None:
        """The arguments of a local call, encoded, and their attachments. If they cannot be sent, this warns and returns None."""
        attachments: list[bytes] = []
        try:
            try:
                return self._codec.encode_attached(
                    [[*args], {**kwargs}], attachments, "arguments"
                ), attachments
            except EncodeError:
                self._codec.encode_call(args, kwargs)  # its error names the argument
                raise
        except (EncodeError, TooLarge) as error:
            self._warn(called, "would fail", error)
            return None

    def _warn(self, called: str, what: str, why: object) -> None:
        """Log that a call behaves differently from another node, once for each method and `what`."""
        if (called, what) not in self._warned and len(self._warned) < METHODS_LIMIT:
            self._warned.add((called, what))
            log.warning("from another node, this call of %s %s: %s. This is logged once.", called, what, why)
