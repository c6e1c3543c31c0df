"""Mutual TLS: the certificate of a node or client, and which node names a certificate allows.

A certificate names nodes by subject alternative names of the type URI:

    quorate://a@10.0.0.1:9101    this node
    quorate://web@10.0.0.7       on any port, as members need
    quorate://web@*              on any host
    quorate://web-*@10.0.*       `*` stands for any text; in an IPv4 address for numbers, in a host name for no dot

Each side of a link checks that the peer's certificate names the node that the peer claims to be. A command-line client
claims no name, so any certificate of the CA will do for it.
"""

import logging
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Self
from urllib.parse import unquote

from quorate.core.errors import ConfigError
from quorate.core.host.real import file_stamp, tls_context
from quorate.core.values.saved_text import setting

log = logging.getLogger("quorate.links")

SCHEME = "quorate://"
CLIENTS = "client-*@127.0.0.1"  # the names of the nodes that `quorate.connect` makes
VARIABLES = ("QUORATE_TLS_CERT", "QUORATE_TLS_KEY", "QUORATE_TLS_CA")
RETRY_S = 60.0  # before invalid files are read again although they are unchanged: they may have become valid
# PEM, also in base64 ("LS0tLS1CRUdJT"), or the base64 of a key without its frame. No error may quote these.
_CONTENTS = re.compile(r"-----BEGIN|PRIVATE KEY|LS0tLS1CRUdJT|\n|^M[A-Za-z0-9+/]{63}")


class TLS:
    """Mutual TLS from three PEM files: this side's certificate, its key, and the certificates of the trusted CAs.

    If the files have changed, they are read again for the next connection. If they are invalid then, the old ones stay in
    use, and a warning is logged. Raises `ConfigError` if they are invalid at first: for example, the certificate has
    expired, or is not from one of these CAs.

    `Node(tls=...)` also takes a server's and a client's `ssl.SSLContext` with `CERT_REQUIRED`. Set
    `check_hostname = False`, unless the certificates name the hosts too. Contexts are not reloaded, and a watchdog cannot
    use them.
    """

    def __init__(self, cert: str | Path, key: str | Path, ca: str | Path) -> None:
        for what, path in (("certificate", cert), ("key", key), ("CA", ca)):
            if _CONTENTS.search(str(path)) and not file_stamp(str(path)):
                raise ConfigError(
                    f"the TLS {what} must be the path of a file, not its contents: save them in a file, and give its path"
                )
        self.files = tuple(str(Path(path).absolute()) for path in (cert, key, ca))
        """The three paths. Empty after `from_contexts`."""
        self._stamps = list(map(file_stamp, self.files))
        self._retry_at: float | None = None
        self._users: list[str] = []
        self._load()

    @classmethod
    def from_contexts(cls, server: ssl.SSLContext, client: ssl.SSLContext) -> Self:
        """Use one context for accepted connections, and one for dials. Both must require a certificate of the peer."""
        if not server.verify_mode == client.verify_mode == ssl.CERT_REQUIRED:
            raise ConfigError(
                "TLS between nodes is mutual: set verify_mode = ssl.CERT_REQUIRED in both contexts"
            )
        self = cls.__new__(cls)
        self.files, self._stamps, self._retry_at, self._users = (), [], None, []
        self._server, self._client = server, client
        return self

    def use_for(self, node: str) -> None:
        """Raise `ConfigError` unless the certificate names this node. Renewed certificates must name it, too."""
        if self.files and node not in self._users:
            self._require_name(self._certificate, node)
            self._users.append(node)

    def context(self, now: float, *, server: bool) -> ssl.SSLContext:
        """Return the context for a new connection. `now` is a monotonic time in seconds."""
        stamps = list(map(file_stamp, self.files))
        if stamps != self._stamps or (self._retry_at is not None and now >= self._retry_at):
            self._stamps, self._retry_at = stamps, None
            try:
                self._load()
            except ConfigError as error:
                self._retry_at = now + RETRY_S
                log.warning("the TLS files have changed, but the old ones stay in use: %s", error)
            else:
                log.info("new connections use the changed TLS files: %s", ", ".join(self.files))
        return self._server if server else self._client

    def _load(self) -> None:
        cert, key, ca = self.files
        for what, path in (("certificate", cert), ("key", key), ("CA", ca)):
            if not file_stamp(path):
                raise ConfigError(f"cannot find the {what} {path}: correct the path")
        from .pem import Pem

        own = Pem.read(cert, "certificate", "CERTIFICATE")
        secret = Pem.read(key, "key", "PRIVATE KEY")
        trusted = Pem.read(ca, "CA", "CERTIFICATE")
        try:
            with own.for_openssl() as first, secret.for_openssl() as second, trusted.for_openssl() as third:
                server, client = (tls_context(first, second, third, server=side) for side in (True, False))
            certificate = _rehearse(server, client)
        except ssl.SSLCertVerificationError as error:
            raise ConfigError(
                f"peers that trust {ca} would refuse the certificate {cert} ({error.verify_message}): give the file of "
                "the CA that has signed it, or use a current certificate of this CA, valid for both servers and clients"
            ) from error
        except OSError as error:
            if secret.has_password:
                raise ConfigError(
                    f"the key {key} has a password: write a copy without one, with `openssl pkey -in {key}`"
                ) from error
            raise ConfigError(
                f"cannot load the certificate {cert}, the key {key} and the CA {ca} ({error}): they must be complete "
                "PEM files, and the key must be that of the certificate, without a password"
            ) from error
        for node in self._users:
            self._require_name(certificate, node)
        self._server, self._client, self._certificate = server, client, certificate

    def _require_name(self, certificate: Mapping[str, Any], node: str) -> None:
        if why := misnamed(certificate, node):
            wanted = CLIENTS if _matches(CLIENTS, node) else node.removesuffix(":0")
            raise ConfigError(
                f"the certificate {self.files[0]} {why}: use one with the URI {SCHEME}{wanted} among its subject "
                "alternative names, for example from `quorate certs make`"
            )


TLSArgument = TLS | tuple[ssl.SSLContext, ssl.SSLContext] | None


def checked_tls(tls: TLSArgument) -> TLS | None:
    """Return the `TLS` for the argument `tls=`. Raises `ConfigError`."""
    match tls:
        case TLS() | None:
            return tls
        case (ssl.SSLContext() as server, ssl.SSLContext() as client):
            return TLS.from_contexts(server, client)
    raise ConfigError(f"tls must be a quorate.TLS, or a server's and a client's ssl.SSLContext, not {tls!r}")


def resolve_tls(
    cert: Path | None = None, key: Path | None = None, ca: Path | None = None, *, env: Mapping[str, str]
) -> TLS | None:
    """Return the `TLS` from these files, or else from `VARIABLES`. None if there are none. Raises `ConfigError`."""
    files = [
        given or setting(env.get(name, "")) for given, name in zip((cert, key, ca), VARIABLES, strict=True)
    ]
    if all(files):
        return TLS(*files)
    if any(files):
        options = zip(("--tls-cert", "--tls-key", "--tls-ca"), VARIABLES, files, strict=True)
        missing = ", ".join(f"{option} (or {name})" for option, name, file in options if not file)
        raise ConfigError(f"TLS needs all three of a certificate, its key and the CA; missing: {missing}")
    return None


def misnamed(certificate: Mapping[str, Any], node: str) -> str:
    """Return "" if a certificate (from `getpeercert`) names this node. Otherwise, say what it names."""
    patterns = [
        value.removeprefix(SCHEME)
        for kind, value in certificate.get("subjectAltName", ())
        if kind == "URI" and value.startswith(SCHEME)
    ]
    if any(_matches(pattern, node) or _matches(_unescaped(pattern), node) for pattern in patterns):
        return ""
    return f"names {', '.join(patterns) or 'no node'}, not {node}"


def _unescaped(pattern: str) -> str:
    """A CA may escape characters of a URI. Those that are written in Go turn a `*` before the `@` into `%2A`."""
    return "@".join(unquote(part).replace("@", "%40") for part in pattern.split("@"))


def _matches(pattern: str, node: str) -> bool:
    app, _, address = map(re.escape, pattern.partition("@"))
    host = pattern.partition("@")[2].partition(":")[0]
    star = "[^@]*" if host == "*" else "[0-9.]*" if re.fullmatch("[0-9.*]+", host) else "[^@.]*"
    regex = app.replace(r"\*", "[^@]*") + "@" + address.replace(r"\*", star) + r"(:\d+)?"
    return re.fullmatch(regex, node) is not None


def _rehearse(server: ssl.SSLContext, client: ssl.SSLContext) -> Mapping[str, Any]:
    """Run a handshake between the two contexts in memory, and return their certificate. Raises `ssl.SSLError`."""
    forth, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    dialer, acceptor = client.wrap_bio(back, forth), server.wrap_bio(forth, back, server_side=True)
    for side in (dialer, acceptor) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return acceptor.getpeercert() or {}
