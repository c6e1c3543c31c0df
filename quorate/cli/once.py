"""The options of `quorate once`. `once_command.py` carries it out."""

import logging
from typing import Annotated

import typer

from quorate.core import ConfigError

from .options import cleaned


def once(
    name: Annotated[str, typer.Argument(help="Copies with the same name exclude each other.")],
    command: Annotated[list[str], typer.Argument(help="The command and its arguments, after --.")],
    store: Annotated[
        str,
        typer.Option(
            help="postgresql://... or sqlite://...", metavar="URL", envvar="QUORATE_STORE", callback=cleaned
        ),
    ],
    skip: Annotated[
        bool, typer.Option("--skip", help="If another copy runs, exit with 0 instead of waiting.")
    ] = False,
    cron: Annotated[
        str | None,
        typer.Option(help="Stay, and run it at these times, on one of the copies.", metavar="EXPRESSION"),
    ] = None,
    tz: Annotated[
        str | None, typer.Option(help="The time zone of --cron. Default: UTC.", metavar="ZONE")
    ] = None,
    timeout_s: Annotated[
        float | None, typer.Option(help="With --cron: end a run that takes longer than so many seconds.")
    ] = None,
    grace_s: Annotated[
        float, typer.Option(help="Seconds between SIGTERM and SIGKILL for the command.", min=0)
    ] = 10.0,
    preset: Annotated[
        str, typer.Option(help="How fast failures are detected: local, lan or wan; the same on each node.")
    ] = "lan",
) -> None:
    """Run a command while no other copy runs it, with its fence in $QUORATE_FENCE.

    The exit code is that of the command, or 75 if it was killed because the lease was not renewed.

    $QUORATE_OWNER has the name.
    SIGTERM, SIGHUP and Ctrl-C send SIGTERM to the command.
    If a signal ends it, the exit code is 128 plus the signal's number.
    With --cron, the command gets no stdin, and a stop has the exit code 0.
    """
    from .once_command import Once  # slow to import, and not needed by other commands

    if not name:
        raise ConfigError("the name is empty; nothing was run")
    if cron is None and tz is not None:
        raise ConfigError("--tz is the time zone of --cron, which is missing")
    if cron is None and timeout_s is not None:
        raise ConfigError("--timeout-s limits the runs of --cron, which is missing")
    if cron is not None and skip:
        raise ConfigError("--skip cannot be used with --cron, where only one copy runs the command anyway")
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    runner = Once(name, command, store, preset, grace_s)
    raise typer.Exit(runner.now(skip=skip) if cron is None else runner.at(cron, tz or "UTC", timeout_s))
