"""`quorate jobs`: lists the periodic jobs of a cluster, and runs, pauses, resumes or resets one."""

from datetime import datetime
from typing import Annotated, Any

import typer

from . import connect, output
from .options import ACCESS, Access, At, Json, with_options

jobs_app = typer.Typer(name="jobs", invoke_without_command=True, no_args_is_help=False)

Owner = Annotated[
    str, typer.Argument(help="The singleton or scheduler, as `quorate jobs` lists it.", metavar="NAME")
]
Job = Annotated[str | None, typer.Argument(help="Which of its jobs, if it has several.", metavar="[JOB]")]

COLUMNS = (
    "name",
    "job",
    "schedule",
    "state",
    "last run (UTC)",
    "result",
    "took",
    "next run (UTC)",
    "attempts",
)


@jobs_app.callback()
@with_options
def jobs(
    context: typer.Context,
    prefix: Annotated[str, typer.Option(help="List only names that begin with this.", metavar="TEXT")] = "",
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """List periodic jobs with their last and next runs, and steer them."""
    if context.invoked_subcommand is not None:
        if at is not None or access != ACCESS or json or prefix:  # or the command would go to another cluster
            raise typer.BadParameter(f"put the options after `{context.invoked_subcommand}`")
        return
    found = connect.ask_for_all(at, "jobs", prefix, access=access)
    if json:
        output.print_json(found)
    elif found:
        _print(found)
    else:
        output.say(f"no jobs of a name that begins with {prefix!r}" if prefix else "no jobs")


@jobs_app.command()
@with_options
def run(name: Owner, job: Job = None, at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """Have a job run once now, apart from its schedule. This does not wait for the run."""
    _change("run", name, job, at, access, json, "runs as soon as it can; `quorate jobs` shows the result")


@jobs_app.command()
@with_options
def pause(name: Owner, job: Job = None, at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """Begin no run of a job until `quorate jobs resume`. Without JOB: of all jobs of NAME."""
    _change("pause", name, job, at, access, json, "is paused; a run in progress goes on")


@jobs_app.command()
@with_options
def resume(name: Owner, job: Job = None, at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """Let a paused job run again. Without JOB: all jobs of NAME."""
    _change("resume", name, job, at, access, json, "may run again")


@jobs_app.command()
@with_options
def reset(name: Owner, job: Job = None, at: At = None, access: Access = ACCESS, json: Json = False) -> None:
    """Forget a job's missed times, attempts and failure, or a record from the future. Without JOB: of all jobs of NAME."""
    _change("reset", name, job, at, access, json, "begins with its next time")


def _change(action: str, name: str, job: str | None, at: At, access: Access, json: bool, then: str) -> None:
    found: Any = connect.ask(at, "change_job", [action, name, job], access=access, timeout_s=30.0)
    if json:
        output.print_json(found)
        return
    for one in found:
        output.say(f"{_label(one)} {then}")
        if one["problem"]:
            output.say(f"{_label(one)}: {one['problem']}")
        elif action in ("resume", "reset") and one["state"] == "paused":
            output.say(f"{_label(one)}: it is still paused, or its singleton is")


def _print(found: list[dict[str, Any]]) -> None:
    output.print_rows(COLUMNS, map(_row, found), numbers=("took", "attempts"))
    notes = [
        f"{_label(one)}: {text}" for one in found for text in (one["problem"], one["last_error"]) if text
    ]
    if notes:
        for line in ("", *notes):
            output.say(line)


def _row(one: dict[str, Any]) -> list[object]:
    state = f"late by {_span(one['late_s'])}" if one["late"] else one["state"]
    if one["running_since"] and one["state"] != "running":
        state += ", still running"
    return [
        one["listed"],
        one["job"] or "-",
        one["schedule"],
        state,
        _time(one["last_at"]),
        one["last_result"] or "-",
        _span(one["last_duration_s"]),
        _time(one["next_at"]),
        one["attempts"] or "-",
    ]


def _label(one: dict[str, Any]) -> str:
    return " ".join(filter(None, (one["listed"], one["job"])))


def _time(text: str | None) -> str:
    return "-" if text is None else f"{datetime.fromisoformat(text):%Y-%m-%d %H:%M:%S}"


def _span(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    for unit, unit_s in (("d", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{seconds:.1f} s" if seconds >= 1 else f"{seconds * 1000:.0f} ms"
