"""Options that several commands share."""

from pathlib import Path
from typing import Annotated

import typer

Json = Annotated[bool, typer.Option("--json", help="Print one JSON document on stdout.")]
At = Annotated[
    str | None,
    typer.Option(
        "--node",
        help="The node to connect to: app@host:port or host:port. [env: QUORATE_NODE]",
        metavar="NODE",
    ),
]
CookieFile = Annotated[
    Path | None,
    typer.Option(
        help="File with the cluster's secret. Default: $QUORATE_COOKIE, else ~/.quorate.cookie.",
        metavar="FILE",
    ),
]


def split(texts: list[str] | None) -> list[str]:
    """Split the values of a repeatable option, which may each be a list separated by commas."""
    return [part.strip() for text in texts or () for part in text.split(",") if part.strip()]


def tags_of(texts: list[str] | None) -> dict[str, str]:
    """Read the values of `--tag`."""
    for text in texts or ():
        if "=" not in text:
            raise typer.BadParameter(f"{text!r} is not KEY=VALUE", param_hint="--tag")
    return {key: value for key, _, value in (text.partition("=") for text in texts or ())}
