"""Searches for a seed that finds each planted bug: `python -m tests.planted [--bug NAME] [--seeds 1..500] [--write]`.

Prints the results; `--write` also rewrites the table in README.md. The exit code is 1 if a bug survives, or if a seed is also
invalid without the bug.

For other tools, there are the commands `list`, `with` and `score`. Each has its own `--help`.
"""

import argparse
import re
import sys
from collections.abc import Sequence
from pathlib import Path

from . import contest_commands
from .bugs import BUGS, ELECTIONS
from .campaign import MOST_SEEDS, Found, search_all

TABLE = Path(__file__).with_name("README.md")


def main(arguments: Sequence[str] | None = None) -> int:
    arguments = sys.argv[1:] if arguments is None else arguments
    if arguments and arguments[0] in contest_commands.COMMANDS:
        return contest_commands.main(arguments)
    parser = argparse.ArgumentParser(prog="python -m tests.planted", description=__doc__)
    parser.add_argument("--bug", action="append", choices=list(BUGS), help="only this one (may be repeated)")
    parser.add_argument("--seeds", type=_seeds, default=range(1, MOST_SEEDS + 1), metavar="1..N")
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--write", action="store_true", help=f"write {TABLE.name}")
    options = parser.parse_args(arguments)
    names = options.bug or list(BUGS)
    found: list[Found] = []
    for each in search_all(names, options.seeds, options.processes):
        found.append(each)
        print(_line(each), flush=True)
    if options.write:
        TABLE.write_text(table(found))
    survivors = [each.bug for each in found if each.seed is None]
    accused = [each.bug for each in found if not each.innocent]
    print(f"{len(found) - len(survivors)} of {len(found)} planted bugs found")
    if survivors:
        print(f"SURVIVED: {', '.join(survivors)}")
    if accused:
        print(f"the seed is also invalid without the bug: {', '.join(accused)}")
    return 1 if survivors or accused else 0


def table(found: list[Found]) -> str:
    """Return the text of README.md, with a table of these results."""
    rows = ["| bug | what it is | runs | found by |", "|---|---|---|---|"]
    for each in found:
        bug = BUGS[each.bug]
        runs = f"{bug.workload}, {bug.nodes} nodes, {bug.time_s:g} s, faults {bug.faults}"
        if bug.preset != "lan":
            runs += f", preset {bug.preset}"
        if bug.store != "raft":
            runs += f", store {bug.store}"
        if bug.workload == ELECTIONS:
            runs = f"elections of the pure Raft core, {bug.nodes} nodes"
        by = "**survives**" if each.seed is None else ", ".join(each.checkers)
        if not each.innocent:
            by += " (also invalid without it)"
        rows.append(f"| {each.bug} | {bug.what} | {runs} | {by} |")
    return re.sub(r"\| bug \| what it is .*(?:\n\|.*)*", lambda _: "\n".join(rows), TABLE.read_text())


def _line(found: Found) -> str:
    if found.seed is None:
        return f"{found.bug:36}  SURVIVED {found.tried} seeds  ({found.wall_s:.1f} s)"
    checkers = ", ".join(found.checkers)
    return (
        f"{found.bug:36}  seed {found.seed:4}  {checkers}  ({found.wall_s:.1f} s)\n    {found.problem[:300]}"
    )


def _seeds(text: str) -> range:
    first, _, last = text.partition("..")
    try:
        return range(int(first), int(last or first) + 1)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a range of seeds such as 1..500") from None


if __name__ == "__main__":
    sys.exit(main())
