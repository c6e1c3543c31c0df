"""The commands `quorate jepsen ...`, which run clusters under faults and check histories.

The exit codes are verdicts, as those of Jepsen:

0    valid
1    invalid
2    unknown: too little evidence, or not decided within the limits
254  no verdict: the command line or the file is wrong, or the file cannot be read; stderr has one line with the reason
255  no verdict: an internal error, with its traceback
130  interrupted by Ctrl-C
"""

import traceback
from typing import Any

import typer
from typer.core import TyperGroup

from quorate.core import QuorateError

from .check_command import check, report_again
from .failures import one_line
from .jepsen_options import DEFECT, NO_VERDICT, VERDICT_CODES, JsonOption, NoVerdict
from .run.options import run
from .sim.options import sim

__all__ = ["DEFECT", "NO_VERDICT", "VERDICT_CODES", "NoVerdict", "jepsen_app", "sim"]


class _Group(TyperGroup):
    """Ensures that no error has the exit code of a verdict."""

    def invoke(self, ctx: Any) -> Any:
        try:
            return super().invoke(ctx)
        except BrokenPipeError, NoVerdict:
            raise
        except (QuorateError, OSError) as error:
            raise NoVerdict(one_line(error)) from error
        except MemoryError as error:
            traceback.clear_frames(error.__traceback__)  # they hold the memory
            raise NoVerdict("the command needs more memory than this process may use") from None
        except SystemExit as error:  # its code could pass for a verdict
            raise NoVerdict(f"the command was ended by {error!r}, without a verdict") from error
        except Exception as error:
            if callable(getattr(error, "format_message", None)):  # wrong usage
                raise NoVerdict(one_line(error)) from error
            if hasattr(error, "exit_code"):  # a regular exit
                raise
            traceback.print_exc()
            raise typer.Exit(DEFECT) from error


jepsen_app = typer.Typer(name="jepsen", cls=_Group)


@jepsen_app.callback(invoke_without_command=True)
def jepsen(context: typer.Context) -> None:
    """Run simulated or real clusters under faults, and check histories.

    Exit codes: 0 valid, 1 invalid, 2 unknown, 254 no verdict (wrong usage or file), 130 Ctrl-C.
    """
    if context.invoked_subcommand is None:
        typer.echo(context.get_help())
        raise typer.Exit(NO_VERDICT)


def list_faults(
    json: JsonOption = False,
) -> None:
    """List the kinds of faults for `--faults`, by group, and whether `sim` and `run` have them."""
    from quorate.jepsen_like.nemesis.kinds import ALL_KINDS, SIM_KINDS
    from quorate.jepsen_like.real.faults import WAYS

    from .output import print_json, print_rows

    found = [
        (kind, [command for command, kinds in (("sim", SIM_KINDS), ("run", WAYS)) if name in kinds])
        for name, kind in ALL_KINDS.items()
    ]
    if json:
        print_json(
            [{"kind": kind.name, "group": kind.group, "in": in_, "doc": kind.doc} for kind, in_ in found]
        )
    else:
        rows = [(kind.group, kind.name, "both" if len(in_) > 1 else in_[0], kind.doc) for kind, in_ in found]
        print_rows(("group", "kind", "in", ""), rows)


def list_workloads(
    json: JsonOption = False,
) -> None:
    """List the workloads for `--workload`."""
    from quorate.jepsen_like.workloads import CONTROLS, WORKLOADS, find_workload

    from .output import print_json, print_rows

    found = [(name, find_workload(name).doc) for name in (*WORKLOADS, *CONTROLS)]
    if json:
        print_json([{"workload": name, "doc": doc} for name, doc in found])
    else:
        print_rows(("workload", ""), found)


jepsen_app.command()(sim)
jepsen_app.command()(run)
jepsen_app.command("faults")(list_faults)
jepsen_app.command("workloads")(list_workloads)
jepsen_app.command()(check)
jepsen_app.command("report")(report_again)
