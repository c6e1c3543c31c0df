"""`quorate outbox`: lists, retries and drops the messages that `after_save` has yet to deliver."""

import json as json_module
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from quorate.loop import run_command

from . import connect, output
from .entities import ask
from .failures import UNREACHABLE, CommandFailed
from .options import ACCESS, Access, At, Json

ALL = "all"


def outbox(
    name: Annotated[
        str | None, typer.Argument(help="The sender: a singleton, or the class of an entity.", metavar="NAME")
    ] = None,
    key: Annotated[str | None, typer.Argument(help="The key of that entity.")] = None,
    retry: Annotated[
        str | None, typer.Option(help="Try this message of the sender again now.", metavar="MESSAGE")
    ] = None,
    drop: Annotated[
        str | None, typer.Option(help="Give this message of the sender up.", metavar="MESSAGE")
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """List the messages of after_save that fail or were refused; retry or drop them.

    With a sender, it shows all its unsent messages, with their arguments. That starts an idle entity. Paused singletons are left out.
    The MESSAGE "all" means those of the sender that fail or were refused. Exit code 3 if an answer is incomplete.
    """
    action, message = ("retry", retry) if drop is None else ("drop", drop)
    if retry is not None and drop is not None:
        raise typer.BadParameter("give --retry or --drop, not both")
    if message is not None and name is None:
        raise typer.BadParameter(
            f"--{action} needs the sender: the NAME of a singleton, or a class and a KEY"
        )
    node = connect.chosen_node(at, access)
    sender, shown = ([None, name], name) if key is None else ([name, key], f"{name} {key}")
    if message is None:
        op, args = ("failing_messages", [*sender, True]) if name is None else ("outbox", sender)
        _print(run_command(ask(node, access, op, args)), shown, json)
        return
    which = "all failing and refused messages" if message == ALL else f"the message {message}"
    question = (
        f"Drop {which} of {shown}? The sender is not told, and an earlier attempt may have had its effect."
    )
    if action == "drop" and not yes and not output.confirms(question):
        raise CommandFailed("nothing was dropped")
    count = run_command(
        ask(node, access, "change_outbox", [action, *sender, None if message == ALL else message])
    )
    if not count:
        raise CommandFailed(
            f"{shown} has no message {'that fails or was refused' if message == ALL else message}"
        )
    done = "retried" if action == "retry" else "dropped"
    if json:
        output.print_json({"class": sender[0], "sender": sender[1], done: count})
    else:
        output.say(f"{done} {count:,} message{'s' * (count != 1)} of {shown}")


def _print(found: dict[str, Any], sender: str | None, json: bool) -> None:
    if json:
        output.print_json(found)
    elif not found["messages"]:
        output.say(
            "no failing or refused message was found"
            if sender is None
            else f"{sender} has no unsent messages"
        )
    elif sender is None:
        fields = ("message", "to", "method", "state", "attempts")
        rows = [
            [f"{one['class'] or ''} {one['sender']}".lstrip(), *(one[field] for field in fields), _error(one)]
            for one in found["messages"]
        ]
        output.print_rows(("sender", *fields, "last error"), rows, numbers=("attempts",))
    else:
        for one in found["messages"]:
            _print_message(one)
    if found["more"] and not json:
        output.say("there are more messages" + f"; senders: {found['senders']:,}" * (sender is None))
    for why in found["missing"]:
        output.say(f"quorate: the answer is incomplete: {why}", err=True)
    if found["missing"]:
        raise typer.Exit(UNREACHABLE)


def _print_message(one: Mapping[str, Any]) -> None:
    arguments = ["..."]
    if one["args"] is not None:
        named = [*(("", value) for value in one["args"]), *((f"{k}=", v) for k, v in one["kwargs"].items())]
        arguments = [name + json_module.dumps(value, ensure_ascii=False) for name, value in named]
    facts = {
        "message": one["message"],
        "to": one["to"],
        "call": f"{one['method']}({', '.join(arguments)})",
        "saved": f"{datetime.fromtimestamp(one['saved_at'], UTC):%Y-%m-%d %H:%M:%S} UTC",
        "state": one["state"],
    }
    if one["attempts"]:
        facts |= {"attempts": one["attempts"], "last error": _error(one)}
    output.print_facts(facts.items())
    output.say()


def _error(one: Mapping[str, Any]) -> str:
    return ": ".join(filter(None, [one["error_type"], one["error"]]))
