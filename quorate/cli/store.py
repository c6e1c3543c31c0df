"""`quorate store`: copies a store from any engine to any other, and repairs one."""

from typing import Annotated

import typer

from quorate.core.values.passwords import without_password
from quorate.loop import run_command

from . import output
from .options import Json

store_app = typer.Typer(
    name="store",
    help="Copy, seal or release a store, or repair one in etcd. Stop all nodes first.",
    no_args_is_help=True,
)

Place = Annotated[
    str,
    typer.Argument(
        help="A data directory, postgresql://..., sqlite://PATH, or etcd://HOST:PORT,.../NAME.",
        metavar="STORE",
    ),
]


@store_app.callback()
def store() -> None:
    """Copy, seal or release a store, or repair one in etcd. Stop all nodes first."""


@store_app.command()
def copy(
    source: Annotated[
        str,
        typer.Argument(
            help="The data directory of the node that stopped last, a backup, postgresql://..., sqlite://PATH, or etcd://HOST:PORT,.../NAME.",
            metavar="FROM",
        ),
    ],
    target: Annotated[
        str, typer.Argument(help="An empty directory, or such an address that no cluster uses.", metavar="TO")
    ],
    name: Annotated[
        str | None,
        typer.Option(help="The node that gets the new directory, and founds the cluster.", metavar="NODE"),
    ] = None,
    force: Annotated[
        bool,
        typer.Option("--force", help="Copy even if the latest states of singletons are not in the store."),
    ] = False,
    json: Json = False,
) -> None:
    """Copy all keys to a new store, whose fences are higher. Stop all nodes first, together, and do not kill them.

    Such nodes have saved the states of their singletons. Names are registered again when their processes start.
    Afterwards, FROM refuses nodes until `quorate store release`.
    """
    from .places import copy_store, source_at, target_at  # slow to import

    old, new = source_at(source), target_at(target, name)
    found = run_command(copy_store(old, new, force=force))
    if json:
        output.print_json(found)
    else:
        output.say(f"{new.where} has {found['keys']:,} keys. {new.how_to_start}")


@store_app.command()
def seal(place: Place, json: Json = False) -> None:
    """Make a stopped store refuse nodes. `copy` seals its source; use this for the directories of the other voters."""
    from .places import seal_store, source_at  # slow to import

    run_command(seal_store(source_at(place)))
    if json:
        output.print_json({"store": without_password(place), "sealed": True})
    else:
        output.say(f"{without_password(place)} refuses nodes until `quorate store release`")


@store_app.command()
def release(place: Place, json: Json = False) -> None:
    """Let the source of a copy accept nodes again. It lacks all that was written to the copy."""
    from .places import source_at  # slow to import

    released, where = run_command(source_at(place).release()), without_password(place)
    if json:
        output.print_json({"store": where, "released": released})
    elif released:
        output.say(
            f"{where} accepts nodes again. If it was copied, it lacks what was written to the copy, which is another cluster"
        )
    else:
        output.say(f"{where} was not sealed, so nothing was changed")


@store_app.command()
def raise_fences(
    address: Annotated[str, typer.Argument(help="The store: etcd://HOST:PORT,.../NAME.", metavar="STORE")],
    json: Json = False,
) -> None:
    """Make all later fences higher than the earlier ones, after etcd was restored from a backup. Stop all nodes first."""
    from .places import raise_fences_at  # slow to import

    found = run_command(raise_fences_at(address))
    if json:
        output.print_json(found)
    else:
        output.say(
            f"All fences in {found['store']} are above {found['above']} from now on. It has {found['keys']:,} keys. "
            "Start the nodes"
        )
