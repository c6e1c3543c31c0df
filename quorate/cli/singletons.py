"""The commands that list, start, move and stop singletons, accept their state store, and cordon a node."""

from typing import Annotated

import typer

from quorate.core import RemoteError

from . import connect, output
from .failures import CommandFailed
from .options import ACCESS, Access, At, Json, split, tags_of

ANSWER_S = 90.0  # a removed singleton may take 70 s to stop
ACCEPT_S = 600.0  # each singleton and partition takes two writes

Singleton = Annotated[str, typer.Argument(help="A singleton, as `quorate singletons` lists it.")]


def singletons(
    prefix: Annotated[str, typer.Argument(help="List only singletons that begin with this.")] = "",
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """List the singletons of the cluster: where each runs, or why it does not."""
    found = connect.ask_for_all(at, "singletons", prefix, access=access)
    if json:
        output.print_json(found)
    else:
        output.print_singletons(found, up_to_date=True)


def ensure(
    name: Singleton,
    kind: Annotated[str, typer.Argument(help="Its class, as a node exports it.", metavar="CLASS")],
    role: Annotated[
        list[str] | None, typer.Option(help="A role that its node must have; repeatable.", metavar="NAME")
    ] = None,
    zone: Annotated[
        list[str] | None, typer.Option(help="A zone where it may run; repeatable.", metavar="NAME")
    ] = None,
    tag: Annotated[
        list[str] | None, typer.Option(help="A tag that its node must have; repeatable.", metavar="KEY=VALUE")
    ] = None,
    apart: Annotated[
        str | None, typer.Option(help="Keep it away from other singletons of this group.", metavar="GROUP")
    ] = None,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Have a singleton run from now on. If it exists, the options replace its conditions.

    A new NAME is text as typed.
    For another value, use parentheses: (18).
    A class's `partitioned` counts only if the node that is asked exports the class.
    """
    from quorate.operations.typed_names import readings  # slow to import, and not needed by other commands

    if not name:
        raise typer.BadParameter("the name is empty", param_hint="NAME")
    args = [name, kind, split(role), split(zone), tags_of(tag), apart]
    why = connect.ask(at, "ensure", args, access=access, timeout_s=ANSWER_S)
    then = f", but no node can take it now: {why}" if why else "; `quorate singletons` shows where it runs"
    shown = name if json or len(readings(name)) == 1 else _listed(name, at, access)
    _say(json, {"name": name, "no_node": why}, f"{shown} exists{then}")


def _listed(name: str, at: At, access: Access) -> str:
    """Shows whether a name such as 18 was taken for text."""
    found = connect.ask(at, "whereis", name, access=access)
    return str(found["listed"]) if isinstance(found, dict) else name


def move(
    name: Singleton,
    to: Annotated[
        str | None, typer.Argument(help="The node where it will run, app@host:port.", metavar="NODE")
    ] = None,
    unpin: Annotated[
        bool, typer.Option("--unpin", help="Let the cluster choose the node again, instead of NODE.")
    ] = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Move a singleton with its state to a node and keep it there, or let the cluster choose again."""
    if unpin == (to is not None):
        raise typer.BadParameter("give a NODE, or --unpin", param_hint="NODE")
    connect.ask(at, "move", [name, to], access=access, timeout_s=30.0)
    if json:
        output.print_json({"name": name, "node": to})
    else:
        output.say(
            f"{name} is pinned to {to}, and moves there as soon as that node can run it"
            if to
            else f"{name} is no longer pinned, and runs where the cluster places it"
        )


def unpin(name: Singleton, at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """Let the cluster choose the node of a singleton again, after `quorate move`."""
    move(name, None, unpin=True, at=at, access=access, json=json)


def pause(name: Singleton, at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """Stop a singleton until `quorate resume`. Its state is kept, and messages to it wait."""
    _change("pause", name, at, access)
    _say(json, {"name": name, "paused": True}, f"{name} is paused, and stops after the message in progress")


def resume(name: Singleton, at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """Let a paused singleton run again, or try to start a failed one now."""
    _change("resume", name, at, access)
    _say(json, {"name": name, "paused": False}, f"{name} may run again")


def remove(
    name: Singleton,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Stop a singleton for good, and delete its state."""
    if not yes and not output.confirms(f"Delete the state of {name}?"):
        raise CommandFailed("nothing was removed")
    _change("remove", name, at, access)
    _say(json, {"name": name, "removed": True}, f"{name} was removed, and has stopped")


def accept_states(
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Take a node's state store over for its cluster, and continue with whatever states it has.

    It needs --node also with --store, because nodes may differ in their state stores.
    """
    hidden, lacks = _hidden_states(at, access)
    question = (
        f"{lacks}. Lock any other cluster out of the state store, and treat states that it lacks as empty? To keep them, "
        "use `quorate states move` instead."
    )
    if not yes and not output.confirms(question):
        raise CommandFailed("nothing was changed")
    node = connect.ask(at, "accept_states", access=access, timeout_s=ACCEPT_S)
    _say(
        json,
        {"node": node, "accepted": True, "hidden": hidden},
        f"the cluster now uses the state store of {node} as it is. {lacks}",
    )


def _hidden_states(at: At, access: Access) -> tuple[object, str]:
    """What the node's state store lacks, for JSON and as a sentence."""
    try:
        hidden = connect.ask(at, "hidden_states", access=access, timeout_s=ACCEPT_S)
    except RemoteError as error:
        return None, f"The node cannot count the states that this hides ({error})"
    assert isinstance(hidden, dict)
    parts = {
        "states": "{:,} state(s) that the coordination store has",
        "owners": "all states of {:,} singleton(s) or partition(s) of entities that the state store lacks",
    }
    what = ", and ".join(text.format(hidden[key]) for key, text in parts.items() if hidden[key])
    lacks = f"This hides {what}" if what else "The state store lacks no singleton or partition of entities"
    store = hidden.pop("store", "")
    return hidden, f"The node's states are in {store}. {lacks}" if store else lacks


def cordon(at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """Place no more singletons on a node, until `quorate uncordon` or its restart. It keeps those that it has."""
    node = connect.ask(at, "cordon", True, access=access)
    _say(json, {"node": node, "cordoned": True}, f"{node} keeps its singletons, and gets no others")


def uncordon(at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """Let a cordoned node get singletons again."""
    node = connect.ask(at, "cordon", False, access=access)
    _say(json, {"node": node, "cordoned": False}, f"{node} is not cordoned")


def _change(action: str, name: str, at: At, access: Access) -> None:
    connect.ask(at, "change_singleton", [action, name], access=access, timeout_s=ANSWER_S)


def _say(json: bool, found: dict[str, object], text: str) -> None:
    if json:
        output.print_json(found)
    else:
        output.say(text)
