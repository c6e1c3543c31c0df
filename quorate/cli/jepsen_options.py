"""What the commands `quorate jepsen ...` share: their exit codes, and some options."""

from pathlib import Path
from typing import Annotated

import typer

from .failures import CommandFailed

VERDICT_CODES = {"valid": 0, "invalid": 1, "unknown": 2}
NO_VERDICT = 254
DEFECT = 255

WorkloadOption = Annotated[
    str, typer.Option(help="What the clients do: a name from `workloads`, or your own module:Class.")
]
NodesOption = Annotated[int, typer.Option(help="Number of nodes.", min=1, metavar="N")]
PresetOption = Annotated[str, typer.Option(help="How fast failures are detected: local, lan or wan.")]
FaultTimeOption = Annotated[
    float | None,
    typer.Option("--fault-time", help="How long each fault lasts. Default: random.", metavar="SECONDS"),
]
RequireHooksOption = Annotated[
    bool,
    typer.Option("--require-hooks", help="Make the verdict unknown if a hook of your classes never ran."),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print one JSON document on stdout.")]
JunitOption = Annotated[Path | None, typer.Option(help="Write results as JUnit XML.", metavar="FILE")]


class NoVerdict(CommandFailed):
    """There is no verdict, because the command line or the file is wrong."""

    exit_code = NO_VERDICT


def was_given(context: typer.Context, name: str) -> bool:
    """Whether an option is on the command line, even with its default value."""
    source = context.get_parameter_source(name)
    return source is not None and source.name != "DEFAULT"
