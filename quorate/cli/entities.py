"""`quorate entities`: counts, lists, shows, exports, imports and deletes entities.

Keys and states are the users' text, so nothing is printed that a terminal would interpret.
"""

import asyncio
import json as json_module
import sys
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from quorate.core import ConfigError, LinkError, RemoteError
from quorate.core.values.address import has_no_port
from quorate.loop import run_command
from quorate.operations.local_client import Client

from . import connect, output
from .failures import UNREACHABLE, CommandFailed
from .json_text import json_text
from .options import ACCESS, Access, At, Json
from .stdout import write

ANSWER_S = 120.0  # partitions that do not answer are waited for
PAGE_KEYS = 10_000
STATE_BYTES = 1024 * 1024
TRIED_NODES = 3
EXPORTED_AT_ONCE = 16
EXPORTED = ("key", "state", "version", "reminders", "omitted")
EXACT = (*EXPORTED, "class", "exact", "lacks", "digest", "last_import", "dicts", "unset")
NEED_A_NODE = {
    "delete_entity": "nothing was deleted",
    "outbox": "the outbox was not read",
    "change_outbox": "nothing was done",
}


def entities(
    kind: Annotated[
        str | None, typer.Argument(help="List the keys of this class, as it is exported.", metavar="CLASS")
    ] = None,
    prefix: Annotated[str, typer.Argument(help="List only text keys that begin with this.")] = "",
    show: Annotated[
        str | None, typer.Option(help="Show this entity of CLASS, without starting it.", metavar="KEY")
    ] = None,
    delete: Annotated[
        str | None, typer.Option(help="Delete the state and the reminders of this entity.", metavar="KEY")
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
    export: Annotated[
        bool,
        typer.Option(
            "--export",
            help="Print each entity of CLASS with its state and its reminders, as JSON Lines; with --show, only that one. This leaves out the arguments "
            "of reminders, outboxes, and the kept replies of `once`. To keep everything, use `quorate backup`, and back up a "
            "separate state store too.",
        ),
    ] = False,
    exact: Annotated[
        bool, typer.Option("--exact", help="Export with the types that --import needs.")
    ] = False,
    source: Annotated[
        typer.FileBinaryRead | None,
        typer.Option(
            "--import", help="Give entities of CLASS the states in this export. - is stdin.", metavar="FILE"
        ),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Check an import, and change nothing.")] = False,
    overwrite: Annotated[
        bool, typer.Option("--overwrite", help="Also import over states that have changed since the export.")
    ] = False,
    create: Annotated[bool, typer.Option("--create", help="Also import entities that do not exist.")] = False,
) -> None:
    """Count the entities of each class, list, export or import those of one, or show or delete an entity.

    Give a KEY as it is listed: user-7, 7, '7', ('a', 1) or UUID('...'). Exit code 3 if an answer is incomplete.

    If --store reaches no node, the command reads the database.
    It then cannot delete, see what runs, or read a separate state store.
    """
    key = delete if show is None else show
    if show is not None and delete is not None:
        raise typer.BadParameter("give --show or --delete, not both")
    if key is not None and (kind is None or prefix):
        raise typer.BadParameter("--show and --delete need a CLASS, and no PREFIX")
    if export and (kind is None or delete is not None):
        raise typer.BadParameter("--export needs a CLASS, and no --delete")
    if exact and not export:
        raise typer.BadParameter("--exact needs --export")
    options = {"dry_run": dry_run, "overwrite": overwrite, "create": create}
    if source is None and any(options.values()):
        raise typer.BadParameter("--dry-run, --overwrite and --create need --import")
    if source is not None and (kind is None or prefix or export or key is not None or source.isatty()):
        raise typer.BadParameter(
            "--import needs a CLASS and a file or pipe, and no PREFIX, --export, --show or --delete"
        )
    node = connect.chosen_node(at, access)
    if kind is None:
        _print_classes(run_command(ask(node, access, "entity_classes", True)), json)
    elif source is not None:
        _import(node, access, kind, source, options, json)
    elif export:
        output.make_stdout_private()
        _require_complete(run_command(_export(node, access, kind, prefix, show, exact)))
    elif key is None:
        _require_complete(run_command(_print_keys(node, access, kind, prefix, json)))
    elif show is not None:
        _print_entity(run_command(ask(node, access, "entity", [kind, key, STATE_BYTES])), kind, key, json)
    else:
        _delete(node, access, kind, key, yes=yes, json=json)


def _print_classes(found: list[dict[str, Any]], json: bool) -> None:
    if json:
        output.print_json(found)
    else:
        rows = [
            [
                one["class"],
                "at least " * bool(one["missing"]) + f"{one['count']:,}",
                f"{one['running']:,}",
            ]
            for one in found
        ]
        output.print_rows(("class", "entities", "running"), rows, numbers=("entities", "running"))
    _require_complete(
        [gap | {"why": f"{one['class']}: {gap['why']}"} for one in found for gap in one["missing"]]
    )


async def _print_keys(node: str | None, access: Access, kind: str, prefix: str, json: bool) -> list[Any]:
    """Returns what is missing."""
    keys: list[str] = []
    missing: list[Any] = []
    async with any_client(node, access) as (client, _):
        async for page in _key_pages(client, kind, prefix):
            missing += page["missing"]
            if json:
                keys += page["keys"]
            else:
                sys.stdout.write("".join(f"{key}\n" for key in page["keys"]))
    if json:
        output.print_json({"class": kind, "keys": keys, "missing": missing})
    return missing


async def _key_pages(client: Client, kind: str, prefix: str) -> AsyncIterator[dict[str, Any]]:
    after = b""
    while True:
        yield (page := await request(client, "entity_keys", [kind, prefix, after, PAGE_KEYS]))
        if not (after := page["after"]):
            return


def _import(
    node: str | None, access: Access, kind: str, file: object, options: dict[str, bool], json: bool
) -> None:
    from .entity_import import Import

    async def run() -> None:
        async with any_client(node, access) as (client, unreached):
            if unreached:
                raise LinkError(
                    f"nothing was imported, because that needs a link with a running node: {unreached}"
                )
            await request(client, "import_entities", [kind, [], options])  # fails for an unknown class
            await job.run(file, lambda lines: request(client, "import_entities", [kind, lines, options]))

    job = Import(dry_run=options["dry_run"])
    try:
        run_command(run())
    except BaseException:
        if any(job.counts.values()):
            output.say(f"stopped after {job.summary()}. To continue, import the same file again", err=True)
        raise
    if json:
        output.print_json(job.counts)
    else:
        output.say(job.summary())
    raise typer.Exit(job.exit_code())


async def _export(
    node: str | None, access: Access, kind: str, prefix: str, only: str | None, exact: bool
) -> list[Any]:
    """Returns what is missing."""
    missing: dict[str, set[int]] = {}

    def note(gaps: Sequence[Mapping[str, Any]]) -> None:
        for gap in gaps:
            missing.setdefault(gap["why"], set()).update(gap["partitions"])

    async def export(client: Client, keys: Iterator[str]) -> None:
        for key in keys:
            found = await request(client, "export_entity" if exact else "entity", [kind, key, STATE_BYTES])
            if found is None and only is not None:
                raise CommandFailed(_no_entity(kind, key))
            if found is None:
                continue  # it was deleted meanwhile
            line = {name: found[name] for name in (EXACT if exact else EXPORTED) if name in found}
            sys.stdout.write(json_text(line) + "\n")
            note(found["missing"])
            if found["omitted"]:
                note(
                    [{"why": 'states over 1 MiB are cut: see "omitted"', "partitions": [found["partition"]]}]
                )

    async with any_client(node, access) as (client, _):
        if only is not None:
            await export(client, iter([only]))
        else:
            async for page in _key_pages(client, kind, prefix):
                note(page["missing"])
                keys = iter(page["keys"])
                await asyncio.gather(*(export(client, keys) for _ in range(EXPORTED_AT_ONCE)))
    return [{"why": why, "partitions": sorted(numbers)} for why, numbers in missing.items()]


def _print_entity(found: dict[str, Any] | None, kind: str, key: str, json: bool) -> None:
    if found is None:
        raise CommandFailed(_no_entity(kind, key))
    if json:
        output.print_json(found)
    else:
        facts = {name: found[name] for name in ("class", "key", "partition", "owner")}
        facts["owner"] = found["owner"] or "none at present; an idle entity gets one with its next message"
        facts["running"] = {True: f"yes, with the fence {found['fence']}", False: "no"}.get(
            found["running"], "unknown"
        )
        if also := found.get("also_stored"):
            facts["also stored"] = ", ".join(f"{kind}: {count:,}" for kind, count in also.items())
        reminders = [_reminder(one) for one in found["reminders"]]
        output.print_facts([*facts.items(), ("reminders", reminders), ("state_version", found["version"])])
        lines = json_module.dumps(found["state"], indent=2, ensure_ascii=False).split("\n")
        write("\n".join(["", *map(_with_json_escapes, lines)]))
        if found["omitted"]:
            write(f"{found['omitted']:,} values and rows are left out, because the state is over 1 MiB")
    _require_complete(found["missing"])


def _reminder(one: Mapping[str, Any]) -> str:
    text = (
        f"{one['name']}: {one['method']}() at {datetime.fromtimestamp(one['at'], UTC):%Y-%m-%d %H:%M:%S} UTC"
    )
    text += f", then every {one['every_s']:g} s" if one["every_s"] else ""
    text += f"; has failed {one['tries']} times" if one["tries"] else ""
    return text + (f", last with {one['error']}" if one.get("error") else "")


def _delete(node: str | None, access: Access, kind: str, key: str, *, yes: bool, json: bool) -> None:
    if not yes and not output.confirms(f"Delete the state and the reminders of {key} ({kind})?"):
        raise CommandFailed("nothing was deleted")
    if not run_command(ask(node, access, "delete_entity", [kind, key])):
        raise CommandFailed(_no_entity(kind, key))
    if json:
        output.print_json({"class": kind, "key": key, "deleted": True})
    else:
        output.say(f"{key} ({kind}) was deleted")


def _no_entity(kind: str, key: str) -> str:
    hint = f". If the key is text, write \"'{key}'\"" if key.lstrip("-").replace(".", "", 1).isdigit() else ""
    return f"{kind} has no entity {key}{hint}"


def _require_complete(missing: Sequence[Mapping[str, Any]]) -> None:
    """Say on stderr which partitions have not answered, and exit."""
    numbers: dict[str, dict[int, None]] = {}
    for gap in missing:
        numbers.setdefault(gap["why"], {}).update(dict.fromkeys(gap["partitions"]))
    sys.stdout.flush()
    for why, some in numbers.items():
        which = f"partition{'s' * (len(some) > 1)} {output.some_names(list(some))}"
        output.say(f"quorate: the answer is incomplete for {which} of the entities: {why}", err=True)
    if numbers:
        raise typer.Exit(UNREACHABLE)


def _with_json_escapes(text: str) -> str:
    """A line of JSON without characters that are not printable."""
    return "".join(one if one.isprintable() else json_module.dumps(one)[1:-1] for one in text)


async def ask(node: str | None, access: Access, op: str, args: object) -> Any:
    async with any_client(node, access) as (client, unreached):
        if unreached and op in NEED_A_NODE:
            raise LinkError(f"{NEED_A_NODE[op]}, because that needs a link with a running node: {unreached}")
        return await request(client, op, args)


async def request(client: Client, op: str, args: object) -> Any:
    try:
        return await client.request(op, args, timeout_s=ANSWER_S)
    except RemoteError as error:
        if error.type_name == "ConfigError" and "has no operation" in error.text:
            raise ConfigError(
                "that node is still starting, or its version of Quorate lacks this command: ask another with --node"
            ) from None
        raise


@asynccontextmanager
async def any_client(node: str | None, access: Access) -> AsyncIterator[tuple[Client, str]]:
    """A client of the node, or else of any node that the database lists, because only nodes know what runs, and where the states are.

    If none can be reached, the database itself answers. The text then says why, unless no node is running.
    """
    async with AsyncExitStack() as stack:
        client, unreached = await stack.enter_async_context(connect.client_of(node, access)), ""
        members = [] if node is not None else [one["node"] for one in await request(client, "members", None)]
        for member in sorted(members, key=has_no_port)[:TRIED_NODES]:
            try:
                client, unreached = await stack.enter_async_context(connect.client_of(member, access)), ""
                break
            except (LinkError, ConfigError) as error:
                unreached = unreached or str(error)
        yield client, unreached
