"""Decides who may use the page."""

from collections.abc import Callable, Collection
from hmac import compare_digest
from urllib.parse import urlsplit

from starlette.requests import Request

from quorate.core import ConfigError, Entropy

LOOPBACK = ("localhost", "127.0.0.1", "::1")
SESSION_HEADER = "x-quorate-session"


class Hosts:
    """The names under which the page may be opened. Any other name may be that of an attacker who points it here (DNS rebinding)."""

    def __init__(self, hosts: Collection[str] = ()) -> None:
        if isinstance(hosts, str):
            raise ConfigError(f"hosts must be a list, not one string: use hosts={[hosts]}")
        if url := next((host for host in hosts if "/" in host), None):
            raise ConfigError(
                f"hosts must be names without a scheme or path, such as ops.example.com, not {url!r}"
            )
        self._hosts = {*LOOPBACK, *(_hostname(f"//{host}") for host in hosts)} - {""}
        self._origins = {f"https://{host}".lower() for host in hosts}  # a proxy may have replaced `Host`

    def refusal(self, request: Request) -> str | None:
        """Return why a request must be refused, or None."""
        host, origin = request.headers.get("host", ""), request.headers.get("origin")
        if _hostname(f"//{host}") not in self._hosts:
            return (
                f"this page is not served under the name {host!r:.100}. If that is right, add it to `hosts`"
            )
        if origin is None:
            return None if request.method in ("GET", "HEAD") else "the request has no Origin"
        if origin not in (f"http://{host}", f"https://{host}") and origin not in self._origins:
            return "the request comes from another site"
        return None


class Tokens:
    """The login of `quorate ui`. A token works once, and gives one browser a session until the command ends.

    The browser keeps the session for this origin only, and sends it in a header. A cookie would reach all ports of the machine.
    """

    def __init__(self, entropy: Entropy, user: str, announce: Callable[[str], object]) -> None:
        """`announce(token)` shows the next token, after one was used."""
        self._entropy = entropy
        self._user = user
        self._announce = announce
        self._sessions: list[str] = []
        self.token = self._secret()

    def redeem(self, token: str) -> str | None:
        """Return a new session, or None if this is not the current token."""
        if not _equal(token, self.token):
            return None
        self._sessions.append(self._secret())
        self.token = self._secret()
        self._announce(self.token)
        return self._sessions[-1]

    def user(self, request: Request) -> str | None:
        given = request.headers.get(SESSION_HEADER, "")
        return self._user if any(_equal(given, session) for session in self._sessions) else None

    def _secret(self) -> str:
        return self._entropy.token(16).hex()


def _equal(given: str, secret: str) -> bool:
    return given.isascii() and compare_digest(given, secret)


def _hostname(url: str) -> str:
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""
