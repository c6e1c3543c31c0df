"""`quorate states views`: prints the SQL of views on the states in PostgreSQL."""

import sys
from contextlib import redirect_stdout
from typing import Annotated

import typer

from quorate.core import ConfigError, Exports

from .imports import load_all, no_programs
from .stdout import write


def views(
    classes: Annotated[
        list[str] | None,
        typer.Argument(
            help="module:Class for its entities, module:Class=NAME for a singleton, or module:variable for the node's exports."
        ),
    ] = None,
    schema: Annotated[str, typer.Option(help="The schema of the states, as in their URL.")] = "public",
    drop: Annotated[
        bool, typer.Option("--drop", help="Print SQL that drops all these views instead.")
    ] = False,
) -> None:
    """Print SQL that creates a read-only PostgreSQL view for each Durable class, and for each of its tables.

    Run it with psql or in a migration, and again when a model has changed. The command itself connects to nothing.
    """
    from quorate.durable import Durable
    from quorate.durable.views.script import Source, creation, removal  # slow to import
    from quorate.registry.description import description_of

    if drop == bool(classes):
        raise typer.BadParameter("give either classes, such as shop.orders:Order, or --drop")
    sources = []
    for text in classes or ():
        path, _, singleton = text.partition("=")
        with no_programs(), redirect_stdout(sys.stderr):
            (found,), exports = load_all("the class", [path]), Exports()
        for one in found if isinstance(found, list | tuple) else [found]:
            exports.export(one)
        durable = [one for one in exports.servers().values() if issubclass(one, Durable)]
        kinds = {one: model.types for one in durable if (model := description_of(one).schema)}
        if not kinds or (singleton and len(kinds) > 1):
            raise ConfigError(
                f"{text} has {len(kinds)} classes with a model. Name one that is a Durable[Model]"
            )
        for kind, types in kinds.items():
            names = list(dict.fromkeys([exports.name_of(kind), *exports.names_of(kind)]))
            sources.append(Source(names, types, kind.state_version, singleton or None))
    write(removal(schema) if drop else creation(schema, sources))
