"""The commands `whereis` and `release`, and the count of `names`."""

import shlex
from collections.abc import Mapping
from typing import Annotated, Any

import typer

from quorate.core import ConfigError, RemoteError
from quorate.core.values.address import has_no_port
from quorate.operations.ages import age_text

from . import connect, output
from .failures import FAILED, CommandFailed
from .options import ACCESS, Access, At, Json

RELEASE_S = 150.0  # more than the node's longest wait, with its requests to the store
_OF_SINGLETON = (
    "name",
    "fence",
    "kind",
    "assigned",
    "pin",
    "paused",
    "failed",
    "error",
    "hostname",
    "process_id",
)
_NUMBERS = ("fence", "process id", "age", "waited")

Found = Mapping[str, Any]


def whereis(
    name: Annotated[str, typer.Argument(help="A registered name, a lock or a singleton, as it is listed.")],
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Show which process has a name, and which wait for it. Exit code 1 if there is none."""
    entry = _look_up(name, at, access)
    if "owner" in entry:  # a singleton, possibly without an owner yet
        facts = {key: entry.get(key) for key in _OF_SINGLETON}
        entry = {"node": entry["owner"], **facts, "listed": entry["listed"]}
    if json:
        output.print_json(entry)
    else:
        _print_holder(entry)
        _print_waiters(entry)
        if entry.get("error"):
            output.say(f"cannot start: {entry['error']}")
    if not entry["node"]:
        raise typer.Exit(FAILED)


def release(
    name: Annotated[str, typer.Argument(help="A strong name or a lock, as it is listed.")],
    fence: Annotated[
        int | None,
        typer.Option(min=1, help="End only the claim with this fence, and do not ask for confirmation."),
    ] = None,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Free a lock although its block still runs. Only the fence then stops its writes."
        ),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="End the present claim without asking.")] = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """End the claim to a stuck name or lock, so that its next waiter gets it. Exit code 1 unless the name was freed."""
    entry = _look_up(
        name, at, access, ", so nothing was released. Available names and groups cannot be released"
    )
    if "owner" in entry:
        raise CommandFailed(
            f"{name} is a singleton, so nothing was released. To restart it, use `quorate pause`, wait until "
            "`quorate whereis` says paused, and use `quorate resume`"
        )
    seen, holder = entry["fence"], _process(entry)
    if fence not in (None, seen):
        raise CommandFailed(f"nothing was released: {holder} holds {name} with fence {seen}, not {fence}")
    if fence is None and not yes and not output.confirms(_question(name, entry, force)):
        raise CommandFailed(f"nothing was released. To confirm without a question, add --fence {seen}")
    outcome = connect.ask(at, "release", [name, seen, force], access=access, timeout_s=RELEASE_S)
    if outcome == "gone":
        raise CommandFailed(
            f"nothing was released, because the claim to {name} with fence {seen} had ended already"
        )
    if outcome != "released":
        raise CommandFailed(_still_held(name, entry, force))
    if json:
        facts = {key: entry[key] for key in ("name", "fence", "node", "hostname", "process_id")}
        output.print_json(facts | {"released": True})
        return
    output.say(f"{name} was released: the claim of {holder} with fence {seen} has ended")
    if force and entry["lock"] is not False:
        output.say("its block may still run, until you stop that process")


def count_names(prefix: str, at: At, access: Access) -> object:
    if connect.chosen_node(at, access) is None:  # the store has no available names, so ask a member
        cluster = connect.expect(dict, connect.ask(at, "page.cluster", [], access=access), "names")
        at = min((node for node in cluster["members"] if not has_no_port(node)), default=None)
    try:
        return connect.ask(at, "count_names", prefix, access=access)
    except RemoteError as error:
        if "has no operation" not in error.text:
            raise
        raise ConfigError(
            "the node runs Quorate 0.7.0 or older, which cannot count names. Ask a newer node, or omit --count"
        ) from error


def _look_up(name: str, at: At, access: Access, remark: str = "") -> Found:
    found = connect.ask(at, "whereis", name, access=access)
    if found is None:
        raise CommandFailed(f"no process has the name {name!r}{remark}")
    if not isinstance(found, dict):
        raise ConfigError(
            "the node runs another version than this command: its reply to 'whereis' has another format"
        )
    return found


def _question(name: str, entry: Found, force: bool) -> str:
    age = "" if entry["age_s"] is None else f" for {_age(entry)}"
    risk = " A block that goes on will run at the same time as the next holder's." if force else ""
    return (
        f"{name} has been held{age} by {_process(entry)}, with fence {entry['fence']} and {entry['waiting']:,} waiting."
        f"{risk} End that claim?"
    )


def _still_held(name: str, entry: Found, force: bool) -> str:
    stop = f"Stop {_process(entry)}"
    if entry["lock"] and not force:
        return (
            f"{name} is still held: its holder was asked to give it up, but the block has not ended. {stop}. To free the "
            f"name while the block runs, use `quorate release {shlex.quote(name)} --fence {entry['fence']} --force`"
        )
    return f"{name} is still held, because its holder's node has not given it up. The claim may have ended. {stop}"


def _process(entry: Found) -> str:
    if entry["process_id"] is None:
        return f"the node {entry['node']}"
    return f"process {entry['process_id']} on {entry['hostname']}"


def _print_holder(entry: Found) -> None:
    cells = {
        "name": entry["listed"],
        "node": entry["node"] or output.why_nowhere(entry),
        "pid": entry.get("pid"),
        "fence": entry["fence"],
        "host": entry.get("hostname"),
        "process id": entry.get("process_id"),
        "age": _age(entry),
    }
    known = {column: cell for column, cell in cells.items() if cell is not None}
    output.print_rows(list(known), [list(known.values())], numbers=_NUMBERS)


def _print_waiters(entry: Found) -> None:
    rows = [
        [place, one["node"], one["hostname"] or "-", one["process_id"] or "-", _age(one) or "-"]
        for place, one in enumerate(entry.get("waiters", ()), 1)
    ]
    if rows:
        output.say()
        output.print_rows(("waiter", "node", "host", "process id", "waited"), rows, numbers=_NUMBERS)
        if more := entry["waiting"] - len(rows):
            output.say(f"and {more:,} more")


def _age(party: Found) -> str | None:
    return age_text(party.get("age_s"))
