"""`quorate members`: which nodes use the store, which of them vote, and changes of that."""

from itertools import filterfalse
from typing import Annotated, Any

import typer

from quorate.consensus import NoQuorum
from quorate.core import ConfigError, NodeName
from quorate.core.values.address import has_no_port

from . import connect, output
from .options import ACCESS, Access, At, Json, with_options

members_app = typer.Typer(
    name="members",
    help="List the nodes of a cluster, and change which of them vote.",
    invoke_without_command=True,
    no_args_is_help=False,
)

JOIN_S = 60.0
CHANGE_TIMEOUT_S = 15.0
Dry = Annotated[bool, typer.Option("--dry-run", help="Only say what would remain of the quorum.")]
Force = Annotated[
    bool,
    typer.Option(
        "--force", help="Do it although nodes are missing that it needs. It still takes a majority."
    ),
]
Node = Annotated[str, typer.Argument(help="A node, app@host:port.", metavar="NODE")]


@members_app.callback()
@with_options
def members(context: typer.Context, at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """List the nodes of a cluster, and change which of them vote."""
    if context.invoked_subcommand is not None:
        return
    match connect.ask_the_leader(at, "members", access=access):
        case list(found):
            _print(found, json)
        case {"members": list(found), "problem": str(problem)}:  # what the node itself sees, without a leader
            if found and not json:  # with --json, the error is the only document
                _print(found, json)
            raise NoQuorum(problem)
        case _:
            raise ConfigError("the node runs another version than this command")


def _print(found: list[dict[str, Any]], json: bool) -> None:
    if json:
        output.print_json(found)
        return
    columns = ["node", "role", "state", "quorate", "labels" if any(map(_labels, found)) else ""]
    rows = [[row["node"], row["role"], _state(row), row.get("library", ""), _labels(row)] for row in found]
    if any(graces := [output.grace_text(row) for row in found]):
        columns.insert(-1, "grace")
        for row, grace in zip(rows, graces, strict=True):
            row.insert(-1, grace)
    output.print_rows(columns, rows)


def _labels(row: dict[str, Any]) -> str:
    pairs = [(key, row[key]) for key in ("zone", "version") if row.get(key)]
    pairs += (row.get("tags") or {}).items()
    return ", ".join([*row.get("roles", ()), *(f"{key}={value}" for key, value in pairs)])


def _state(row: dict[str, Any]) -> str:
    if not row["running"]:
        return "not reached" if row["running"] is None else "not running"
    state = ", ".join(word for word in ("running", "cordoned", "draining") if row.get(word))
    return f"{state}, {row['behind']:,} entries behind" if row["behind"] else state


@members_app.command()
@with_options
def add(
    node: Node,
    dry_run: Dry = False,
    force: Force = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Give a node a vote as soon as it has joined. Waits for up to a minute."""
    _change("promote", [node], dry_run, force, at, access, json, join_s=0.0 if dry_run else JOIN_S)


@members_app.command()
@with_options
def promote(
    node: Node,
    dry_run: Dry = False,
    force: Force = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Give a learner a vote."""
    _change("promote", [node], dry_run, force, at, access, json)


@members_app.command()
@with_options
def demote(
    node: Node,
    dry_run: Dry = False,
    force: Force = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Take the vote of a node. It goes on running, as a learner."""
    _change("demote", [node], dry_run, force, at, access, json)


@members_app.command()
@with_options
def remove(
    node: Node,
    dry_run: Dry = False,
    force: Force = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Forget a node that will not come back."""
    _change("remove", [node], dry_run, force, at, access, json)


@members_app.command()
@with_options
def replace(
    old: Annotated[str, typer.Argument(help="A voter.", metavar="OLD")],
    new: Annotated[str, typer.Argument(help="A learner.", metavar="NEW")],
    dry_run: Dry = False,
    force: Force = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Give the vote of one node to another."""
    _change("replace", [old, new], dry_run, force, at, access, json)


def _change(
    action: str,
    names: list[str],
    dry_run: bool,
    force: bool,
    at: str | None,
    access: Access,
    json: bool,
    join_s: float = 0.0,
) -> None:
    for name in filterfalse(has_no_port, names):
        NodeName.parse(name)
    done = connect.ask_the_leader(
        at,
        "change_voters",
        [action, names, dry_run, force],
        access=access,
        timeout_s=CHANGE_TIMEOUT_S,
        join_s=join_s,
    )
    if json:
        output.print_json({"changed": not dry_run, "result": done})
    else:
        output.say(done)
