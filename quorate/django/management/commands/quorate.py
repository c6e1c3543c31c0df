"""`manage.py quorate`: the `quorate` command with the project's store, and a process that only runs objects."""

import argparse
from contextlib import suppress
from pathlib import Path
from typing import Any

from django.core.management import BaseCommand, CommandError

from quorate.cli import main
from quorate.consensus.engines.sql.sqlite_url import sqlite_url
from quorate.core import ConfigError
from quorate.core.host.patches import Patches
from quorate.django.database import VARIABLE
from quorate.django.project import PROJECT


class Command(BaseCommand):  # type: ignore[misc]  # Django ships no types
    help = (
        "`worker` runs the project's loops, jobs and objects until it is stopped. Anything else, such as `status` or `jobs`, "
        "is passed to the quorate command, with the project's store."
    )
    requires_system_checks = ()

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        parser.add_argument("args", nargs=argparse.REMAINDER, metavar="COMMAND")

    def handle(self, *arguments: str, **_: Any) -> None:
        try:
            if arguments[:1] == ("worker",):
                _work(arguments[1:])
            else:
                _pass_on(arguments)
        except ConfigError as error:
            raise CommandError(error) from error


def _work(arguments: tuple[str, ...]) -> None:
    if arguments:
        raise ConfigError("`quorate worker` takes no arguments. Its options are in the setting QUORATE")
    with suppress(KeyboardInterrupt):
        PROJECT.work()


def _pass_on(arguments: tuple[str, ...]) -> None:
    with Patches() as patches:  # `call_command` runs it in the application's process
        if isinstance(store := PROJECT.store(), Path):
            store = sqlite_url(store, "the store")
        if isinstance(store, str) and "://" in store:
            patches.set_variable(VARIABLE, store)
        if code := main(arguments):
            raise SystemExit(code)
