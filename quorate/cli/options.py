"""Options that several commands share."""

import inspect
import os
from collections.abc import Callable
from dataclasses import dataclass, is_dataclass
from functools import wraps
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperCommand, TyperOption

from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.port import LogDatabase
from quorate.core import TLS, ConfigError, RealEntropy, resolve_cookie
from quorate.core.authentication.tls import resolve_tls
from quorate.core.values.passwords import refuse_missing_slashes
from quorate.core.values.saved_text import setting, settings

STORE_VARIABLE = "QUORATE_STORE"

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
    """The options with which a command proves itself to a node. Each field is one option: see `with_options`."""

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


@dataclass(frozen=True, slots=True)
class Access(Credentials):
    """The options with which a command reaches a cluster: through a node, or through the database that is its store."""

    store: Annotated[
        str | None,
        typer.Option(
            help="The cluster's database: postgresql://... or sqlite://PATH. Most commands then need no node or cookie. [env: QUORATE_STORE]",
            metavar="URL",
        ),
    ] = None

    def database(self) -> LogDatabase | None:
        """The database, not yet opened. Other stores in the variable are meant for `quorate node`. Raises `ConfigError`."""
        database = database_at(
            setting(os.environ.get(STORE_VARIABLE, "") if self.store is None else self.store)
        )
        if database is None and self.store is not None:
            refuse_missing_slashes(self.store)
            raise ConfigError(
                "--store must be postgresql://... or sqlite://PATH. With any other store, ask a node: use --node"
            )
        return database


ACCESS = Access()


def with_options(command: Callable[..., None]) -> Callable[..., None]:
    """Replace each parameter of a command that is a dataclass, such as `Credentials`, by one option for each of its fields."""

    @wraps(command)
    def run(**given: Any) -> None:
        _call(command, given)

    shown = _options_of(command)
    run.__dict__["__signature__"] = inspect.Signature(shown)
    run.__annotations__ = {parameter.name: parameter.annotation for parameter in shown}
    return run


def _options_of(taker: Callable[..., object]) -> list[inspect.Parameter]:
    """The plain parameters of a function or dataclass, and then those of its dataclasses."""
    own = inspect.signature(taker).parameters.values()
    groups = [one.annotation for one in own if _is_group(one)]
    return [one for one in own if not _is_group(one)] + [
        one for group in groups for one in _options_of(group)
    ]


def _call(taker: Callable[..., object], given: dict[str, Any]) -> object:
    own = inspect.signature(taker).parameters
    return taker(
        **{name: _call(one.annotation, given) if _is_group(one) else given[name] for name, one in own.items()}
    )


def _is_group(parameter: inspect.Parameter) -> bool:
    return isinstance(parameter.annotation, type) and is_dataclass(parameter.annotation)


class _CleanedOption(TyperOption):
    def resolve_envvar_value(self, ctx: Any) -> str | None:
        return cleaned(super().resolve_envvar_value(ctx)) or None


class WithCleanedVariables(TyperCommand):
    """A command whose environment variables lose their quotes before they are split or converted, unlike with `cleaned`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        for option in self.params:
            if isinstance(option, TyperOption) and option.envvar:
                option.__class__ = _CleanedOption  # `typer.Option` takes no class
        return super().parse_args(ctx, args)


def cleaned(text: str | None) -> str | None:
    """The `callback` of an option whose value may come from an env file."""
    return None if text is None else setting(text)


def split(texts: list[str] | None) -> list[str]:
    """Split the values of a repeatable option, which may each be a list separated by commas."""
    return [part for text in texts or () for part in settings(text)]


def tags_of(texts: list[str] | None) -> dict[str, str]:
    """Read the values of `--tag`."""
    for text in texts or ():
        if "=" not in text:
            raise typer.BadParameter(f"{text!r} is not KEY=VALUE", param_hint="--tag")
    return {key: value for key, _, value in (text.partition("=") for text in texts or ())}
