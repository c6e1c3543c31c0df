"""Options that several commands share."""

import inspect
import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import Annotated, Any

import typer

from quorate.core import TLS, RealEntropy, resolve_cookie
from quorate.core.authentication.tls import resolve_tls

Json = Annotated[bool, typer.Option("--json", help="Print one JSON document on stdout.")]
At = Annotated[
    str | None,
    typer.Option(
        "--node",
        help="The node to connect to: app@host:port or host:port. [env: QUORATE_NODE]",
        metavar="NODE",
    ),
]


def _file(text: str) -> Any:
    return typer.Option(help=text, metavar="FILE")


@dataclass(frozen=True, slots=True)
class Credentials:
    """The options with which a command proves itself to a node. Each field is one option: see `with_credentials`."""

    cookie_file: Annotated[
        Path | None,
        _file("File with the cluster's secret. Default: $QUORATE_COOKIE, else ~/.quorate.cookie."),
    ] = None
    tls_cert: Annotated[Path | None, _file("Certificate for TLS. Default: $QUORATE_TLS_CERT.")] = None
    tls_key: Annotated[Path | None, _file("Key of that certificate. Default: $QUORATE_TLS_KEY.")] = None
    tls_ca: Annotated[Path | None, _file("Certificates of the trusted CAs. Default: $QUORATE_TLS_CA.")] = None

    def cookie(self) -> bytes:
        """Raises `CookieError`."""
        return resolve_cookie(cookie_file=self.cookie_file, env=os.environ, entropy=RealEntropy())

    def tls(self) -> TLS | None:
        """Raises `ConfigError`."""
        return resolve_tls(self.tls_cert, self.tls_key, self.tls_ca, env=os.environ)


DEFAULTS = Credentials()


def with_credentials(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command the options of `Credentials` in place of its parameter `credentials`, if it has one."""
    own, options = inspect.signature(command).parameters, inspect.signature(Credentials).parameters
    if "credentials" not in own:
        return command

    @wraps(command)
    def run(**given: Any) -> None:
        credentials = Credentials(**{name: given.pop(name) for name in options})
        command(**given, credentials=credentials)

    shown = [*(parameter for name, parameter in own.items() if name != "credentials"), *options.values()]
    run.__dict__["__signature__"] = inspect.Signature(shown)
    run.__annotations__ = {parameter.name: parameter.annotation for parameter in shown}
    return run


def split(texts: list[str] | None) -> list[str]:
    """Split the values of a repeatable option, which may each be a list separated by commas."""
    return [part.strip() for text in texts or () for part in text.split(",") if part.strip()]


def tags_of(texts: list[str] | None) -> dict[str, str]:
    """Read the values of `--tag`."""
    for text in texts or ():
        if "=" not in text:
            raise typer.BadParameter(f"{text!r} is not KEY=VALUE", param_hint="--tag")
    return {key: value for key, _, value in (text.partition("=") for text in texts or ())}
