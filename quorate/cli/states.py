"""`quorate states`: moves the stored states to another state store, and says where they are."""

from collections.abc import Mapping
from math import inf
from typing import Annotated, Any, cast

import typer

from quorate.core import ConfigError, QuorateError, sleep
from quorate.core.host.real import real_runtime
from quorate.core.values.saved_text import setting
from quorate.loop import run_command
from quorate.operations.local_client import Client

from . import connect, output
from .failures import UNREACHABLE, CommandFailed, exit_code, one_line
from .options import ACCESS, Access, At, Json, with_options
from .views import views

BEGIN_S, ASK_S = 150.0, 10.0
LOOK_S = 0.5
PATIENCE_S = 60.0  # without a reply, or with a problem and no progress
GOES_ON = (
    "The cluster goes on with the move. Repeat the command to follow it, or name the old store to go back"
)

Status = Mapping[str, Any]

states_app = typer.Typer(
    name="states",
    help="Move the stored states to another state store, or read them in SQL.",
    no_args_is_help=True,
)
states_app.command()(views)


@states_app.command()
@with_options
def move(
    to: Annotated[
        str,
        typer.Argument(
            help="tables (of a SQL store), voters, coordination, postgresql://..., redis://... or sqlite://PATH."
        ),
    ],
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Move all states, with their reminders and outboxes, while the cluster serves.

    The nodes copy and compare one partition after another, whose calls wait meanwhile. They delete the old states when all have
    arrived, and continue without this command. Repeat it to follow them, or name the old store to go back.

    The cluster stores no password. If the URL has one, first start each member with that URL in QUORATE_STATES_URLS.

    From now on, idle partitions are released, also in a cluster that has kept their owners so far.
    """
    follower = _Follower(connect.chosen_node(at, access), access)
    status = run_command(follower.move(address := _address(to)))
    if json:
        output.print_json(status)
    elif "://" in address or address == "voters":
        output.say(
            f"{_line(status)}. All nodes use that now; give it to them as `states` with the next deploy"
        )
    else:
        output.say(f"{_line(status)}. All nodes use that now, and need no `states`")


@states_app.command()
@with_options
def status(at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """Show where the states are, and how far a move is."""
    found = cast("Status", connect.ask(at, "move_states", access=access))
    if json:
        output.print_json(found)
    else:
        output.say(_line(found))


class _Follower:
    """Begins a move, and prints its progress on stderr."""

    def __init__(self, node: str | None, access: Access) -> None:
        self._node, self._access = node, access
        self._clock = real_runtime().clock
        self._first: Status | None = None
        self._last: Status = {}
        self._replied_at = self._advanced_at = -inf

    async def move(self, address: str) -> Status:
        while True:
            try:
                async with connect.client_of(self._node, self._access) as client:
                    return await self._follow(client, address)
            except QuorateError as error:
                if self._first is None or exit_code(error) != UNREACHABLE:
                    raise
                if self._clock.monotonic() > self._replied_at + PATIENCE_S:
                    output.say(GOES_ON, err=True)
                    raise
                output.say(f"no reply, trying again: {one_line(error)}", err=True)
                await sleep(self._clock, 4 * LOOK_S)

    async def _follow(self, client: Client, address: str) -> Status:
        if self._first is None:
            request = [address, False]  # a node of 0.7.0 expects a second field, `force`
            self._first = cast("Status", await client.request("move_states", request, timeout_s=BEGIN_S))
            self._replied_at = self._clock.monotonic()
            if self._first["phase"] == "settled":
                return self._first
            output.say("the move is under way. Ctrl-C ends only this command", err=True)
        while True:
            found = cast("Status", await client.request("move_states", None, timeout_s=ASK_S))
            if found["target"] != self._first["target"]:
                raise CommandFailed(f"another command has sent the states to {found['target']}")
            if found["phase"] == "settled":
                return found
            self._show(found)
            await sleep(self._clock, LOOK_S)

    def _show(self, found: Status) -> None:
        self._replied_at = now = self._clock.monotonic()
        if found != self._last:
            output.say(_line(found), err=True)
        if not found["problems"] or found["done"] != self._last.get("done"):
            self._advanced_at = now
        self._last = found
        if now > self._advanced_at + PATIENCE_S:
            raise CommandFailed(f"{_line(found)}. {GOES_ON}")


def _address(text: str) -> str:
    """A relative path means this command's directory."""
    from quorate.consensus.engines.sql.sqlite_url import sqlite_path  # slow to import

    address = setting(text)
    if (path := sqlite_path(address)) is not None:
        return f"sqlite://{path.resolve()}"
    if "://" not in address and address not in ("tables", "voters", "coordination"):
        raise ConfigError(
            "the target must be tables, voters, coordination, postgresql://HOST/DATABASE, redis://HOST:PORT or sqlite://PATH"
        )
    return address


def _line(found: Status) -> str:
    count = "{done:,} of {total:,} singletons and partitions of entities"
    text = {
        "listing": "listing what {source} has",
        "copying": f"copied and compared {count}, from {{source}} to {{target}}",
        "deleting": f"deleted the old copies of {count} in {{source}}",
        "settled": "the cluster's states are in {target}",
    }[found["phase"]].format_map(found)
    return text + "".join(f"; held up on {node}: {why}" for node, why in found["problems"].items())
