"""The commands of the contest: `python -m tests.planted list`, `with` and `score`."""

import argparse
import json
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from . import contest
from .bugs import BUGS

COMMANDS = ("list", "with", "score")
NO_BUG = "none"
NOT_PLANTED_CODE = 125  # as `env` and `timeout` report failures of their own


def main(arguments: Sequence[str]) -> int:
    own, command = list(arguments), list[str]()
    if "--" in own:
        own, command = own[: own.index("--")], own[own.index("--") + 1 :]
    parser = _parser()
    options = parser.parse_args(own)
    if options.action == "list":
        return _list(as_json=options.json)
    if not command:
        parser.error("the command is missing: put it after --")
    if shutil.which(command[0]) is None:
        parser.error(f"there is no program {command[0]!r}")
    if options.action == "with":
        return _with(None if options.bug == NO_BUG else options.bug, command)
    if options.out.exists():
        parser.error(f"{options.out} exists already: remove it, or name another folder with --out")
    return _score(options.bug or list(BUGS), options.controls, options.limit, options.out, command)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.planted")
    actions = parser.add_subparsers(dest="action", required=True)
    listing = actions.add_parser("list", help="list the bugs")
    listing.add_argument("--json", action="store_true")
    one = actions.add_parser("with", usage="%(prog)s BUG -- COMMAND...", help="run a command with a bug")
    one.add_argument("bug", choices=[*BUGS, NO_BUG], metavar="BUG", help=f"a name from `list`, or {NO_BUG}")
    score = actions.add_parser("score", usage="%(prog)s [options] -- COMMAND...", help="score a tool")
    score.add_argument(
        "--bug", action="append", choices=list(BUGS), metavar="BUG", help="only this one (may be repeated)"
    )
    score.add_argument(
        "--controls", type=int, default=contest.CONTROLS, help="runs without a bug (%(default)s)"
    )
    score.add_argument(
        "--limit", type=float, default=contest.LIMIT_S, help="seconds for each run (%(default)g)"
    )
    score.add_argument(
        "--out", type=Path, default=Path("score"), help="a new folder for the results (%(default)s)"
    )
    return parser


def _list(*, as_json: bool) -> int:
    if as_json:
        print(json.dumps([{"name": bug.name, "what": bug.what} for bug in BUGS.values()], indent=2))
    else:
        print("\n".join(f"{bug.name:36}  {bug.what}" for bug in BUGS.values()))
    return 0


def _with(bug: str | None, command: Sequence[str]) -> int:
    with contest.planting(bug) as planted:
        with subprocess.Popen(command, env=planted.environment) as process:
            while process.returncode is None:
                with suppress(
                    KeyboardInterrupt
                ):  # the command gets Ctrl-C, too, and may need time to clean up
                    process.wait()
        if not planted.took_effect():
            print(contest.NOT_PLANTED, file=sys.stderr)
            return NOT_PLANTED_CODE
        return process.returncode if process.returncode >= 0 else 128 - process.returncode


def _score(bugs: Sequence[str], controls: int, limit_s: float, out: Path, command: Sequence[str]) -> int:
    out.mkdir(parents=True)
    runs = contest.shuffled(bugs, controls)
    trials: list[contest.Trial] = []
    for number, bug in enumerate(runs, 1):
        print(f"run {number} of {len(runs)}", file=sys.stderr, flush=True)
        trials.append(contest.trial(bug, command, limit_s, out / f"{number}.log"))
    rows = [
        asdict(one) | {"outcome": one.outcome, "log": f"{number}.log"} for number, one in enumerate(trials, 1)
    ]
    outcomes = [one.outcome for one in trials]
    result = {
        "command": command,
        "commit": _commit(),
        "machine": f"{platform.platform()}, {os.cpu_count()} cores, Python {platform.python_version()}",
        "limit_s": limit_s,
        "found": outcomes.count("found"),
        "false_alarms": outcomes.count("false alarm"),
        "counts": contest.counts(trials),
        "runs": rows,
    }
    (out / "score.json").write_text(json.dumps(result, indent=2) + "\n")
    for row in sorted(rows, key=lambda row: row["bug"] or ""):
        print(
            f"{row['bug'] or '(control)':36}  {row['outcome']:12}{row['wall_s']:7.1f} s  {out / row['log']}"
        )
    print(
        f"{result['found']} of {len(bugs)} bugs found; false alarms: {result['false_alarms']} of {controls}"
    )
    if "not planted" in outcomes:
        print(f"In some runs, {contest.NOT_PLANTED}.")
    if not result["counts"]:
        print("The score does not count: that needs clean controls, and every run planted.")
    return 0 if result["counts"] else 1


def _commit() -> str | None:
    """The commit of this clone, if it is one."""
    if shutil.which("git") is None:
        return None
    command = ["git", "describe", "--always", "--dirty", "--abbrev=12"]
    done = subprocess.run(command, cwd=Path(__file__).parent, capture_output=True, text=True, check=False)
    return done.stdout.strip() or None
