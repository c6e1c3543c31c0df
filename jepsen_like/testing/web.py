"""Operations that reach an application over HTTP: their URL, and what their errors say about the outcome.

A request that gets no reply may have had its effect. Each HTTP client has its own errors for that. They are recognized by
name, because none of these packages has to be installed.
"""

import re
from collections.abc import Awaitable
from errno import EHOSTUNREACH, ENETUNREACH
from typing import Any

from quorate.core import ConfigError
from quorate.jepsen_like.workloads import Outcome, RunContext

from .outcomes import explain_error, outcome_of

_PORTS = {"port": 0, "port2": 2, "port3": 3}  # their numbers in `RunContext.address`
_PLACEHOLDER = re.compile(r"\{(\w*)\}")

_OF_HTTPX = ("TimeoutException", "NetworkError", "RemoteProtocolError")
_NO_REPLY = {
    "builtins": ("ConnectionError", "TimeoutError"),
    "asyncio": ("IncompleteReadError",),
    "http": ("IncompleteRead",),
    "httpx": _OF_HTTPX,
    "httpx2": _OF_HTTPX,
    "httpcore": _OF_HTTPX,
    "httpcore2": _OF_HTTPX,
    "urllib3": ("ProtocolError", "TimeoutError"),
    "aiohttp": ("ClientConnectionError", "ClientPayloadError"),
    "requests": ("ConnectionError", "Timeout", "ChunkedEncodingError"),
}
_UNAVAILABLE = (502, 503, 504)


def check_url(template: object) -> None:
    """Raise `ConfigError` unless this is a valid `SimpleWorkload.node_url`."""
    names = set(_PLACEHOLDER.findall(template)) if isinstance(template, str) else set[str]()
    if "host" not in names or not names <= {"host", *_PORTS}:
        raise ConfigError(
            f"node_url is {template!r:.80}, but must be like 'http://{{host}}:{{port2}}'. "
            "The other placeholders are {port} and {port3}."
        )


def url_of(template: str, context: RunContext, node: str) -> str:
    """Return the URL of the program on a node's machine."""

    def value_of(found: re.Match[str]) -> str:
        if found[1] in _PORTS:
            return str(context.address(node, _PORTS[found[1]]).port)
        host = context.address(node).host
        return f"[{host}]" if ":" in host else host

    return _PLACEHOLDER.sub(value_of, template)


async def outcome_of_requests(operation: Awaitable[Any]) -> Outcome:
    """`outcome_of` for HTTP. Even a refused connection is "info", because an earlier request of the operation may have arrived."""
    return await outcome_of(operation, _explain)


def _explain(error: Exception) -> Outcome | None:
    if (outcome := explain_error(error)) is not None:
        return outcome
    if (status := _status_of(error)) in _UNAVAILABLE:
        return "info", {"error": f"HTTP {status}"}
    return ("info", {"error": type(error).__name__}) if _lacks_a_reply(error) else None


def _status_of(error: Exception) -> object:
    """urllib and aiohttp have it in the error, httpx and requests in its response."""
    response = getattr(error, "response", None)
    return getattr(error, "status", None) or getattr(response, "status_code", None)


def _lacks_a_reply(error: Exception) -> bool:
    reason = getattr(error, "reason", None)
    if isinstance(reason, Exception):  # urllib and urllib3 wrap the cause
        error = reason
    if isinstance(error, OSError) and error.errno in (EHOSTUNREACH, ENETUNREACH):
        return True
    return any(
        kind.__name__ in _NO_REPLY.get(kind.__module__.partition(".")[0], ()) for kind in type(error).__mro__
    )
