"""Prints the results of commands, as tables or as one JSON document, and the events of a node.

Names, keys, tags and errors are the users' text. Nothing here lets a terminal interpret their escape sequences or line breaks.
"""

import sys
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from io import UnsupportedOperation
from itertools import zip_longest
from pathlib import Path
from typing import Any

import typer
from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from quorate.core import Clock
from quorate.core.host.real import make_private, write_file
from quorate.core.runtime.escapes import printable, printable_lines
from quorate.operations.engines import IN_DATABASE

from .failures import CommandFailed
from .json_text import json_text
from .stdout import discard_the_rest, write

_PIPED_WIDTH = 4096  # columns if stdout is not a terminal, so that lines are not wrapped for other programs
_LISTED_NAMES = 10  # in a sentence
_ASKING = "no leader, asking for votes"
_ROLES = {"pre_candidate": _ASKING, "candidate": _ASKING}  # instead of the names of these states
_FACTS = {"owed_answers": "deferred replies"}
_FOLDED_ROWS = 1000  # longer tables are not fitted to the terminal, because that takes more than a second


def save_file(path: Path, text: str) -> None:
    """Write a file. Raises `CommandFailed`."""
    try:
        write_file(path, text.encode("utf-8", "surrogatepass"))
    except OSError as error:
        raise CommandFailed(f"cannot write {path}: {error.strerror}") from error


def make_stdout_private() -> None:
    """Call this before states are printed: a shell creates the file of `> FILE` for all users to read. Raises `CommandFailed`."""
    try:
        make_private(sys.stdout.fileno())
    except UnsupportedOperation:
        pass  # a program has replaced stdout with a buffer
    except OSError as error:
        raise CommandFailed(
            f"nothing was written, because other users can read the output file, and its mode cannot be changed "
            f"({error.strerror}). Run `chmod 600` on the file as its owner, and repeat this command"
        ) from error


def print_json(document: object) -> None:
    """Print one JSON document. If stdout is not a terminal, it is one line."""
    indent = 2 if sys.stdout.isatty() else None
    write(json_text(document, indent))


def say(line: object = "", *, err: bool = False) -> None:
    """Print one line, on stderr with `err`."""
    if err:
        print(printable(line), file=sys.stderr, flush=True)
    else:
        write(printable(line))


def confirms(question: str) -> bool:
    """Ask the user on stderr."""
    try:
        return typer.confirm(printable(question), err=True)
    except typer.Abort:  # Ctrl-C, or nobody is there to answer
        say(err=True)  # ends the line of the question
        return False


class PlainConsole(Console):
    """A console that reads no markup and no emoji codes in text, and escapes its control characters.

    It cannot tell which line breaks are meant, so pass users' text through `printable` first.
    """

    def __init__(self, **options: Any) -> None:
        super().__init__(markup=False, emoji=False, highlight=False, **options)

    def on_broken_pipe(self) -> None:
        self.quiet = True
        if not self.stderr:
            discard_the_rest()

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        for part in super().render(renderable, options):
            yield part if part.control else Segment(printable_lines(part.text), part.style)


def console() -> Console:
    """Return a console for stdout. If that is not a terminal, there are no colours and lines are not wrapped."""
    return PlainConsole() if sys.stdout.isatty() else PlainConsole(width=_PIPED_WIDTH)


def some_names(names: Sequence[object]) -> str:
    """Return the first names, and the number of the others, for use in a sentence."""
    more = len(names) - _LISTED_NAMES
    return ", ".join(map(str, names[:_LISTED_NAMES])) + (f" and {more} more" if more > 0 else "")


def drain_result(handed_over: int, left: Sequence[object]) -> str:
    """Describe how many singletons were handed over, and what happens to the others."""
    text = f"{handed_over} singleton{'' if handed_over == 1 else 's'} handed over"
    if not left:
        return text
    them, they = ("it", "It starts") if len(left) == 1 else ("them", "They start")
    return (
        f"{text}; {len(left)} not handed over, because no other node took {them} over in time: {some_names(left)}. "
        f"{they} again, from the last saved state, when a node that exports the class can run {them}"
    )


def print_rows(
    columns: Sequence[str], rows: Iterable[Sequence[object]], *, numbers: Sequence[str] = ()
) -> None:
    """Print a plain table. The columns in `numbers` are aligned to the right.

    It is fitted to the terminal. If there is room for the longest words, such as names and pids, they are not broken.
    """
    rows = [[printable(cell) for cell in row] for row in rows]
    if not sys.stdout.isatty() or len(rows) > _FOLDED_ROWS:
        _print_plain_rows(columns, rows, numbers)
        return
    cells = list(zip(columns, *rows, strict=True))
    needed = sum(max(len(word) for cell in column for word in cell.split() or [""]) + 2 for column in cells)
    room = needed <= console().width
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column, column_cells in zip(columns, cells, strict=True):
        table.add_column(
            column,
            justify="right" if column in numbers else "left",
            overflow="fold",
            no_wrap=column in numbers or (room and not any(" " in cell for cell in column_cells)),
        )
    for row in rows:
        table.add_row(*map(Text, row))
    console().print(table)


def _print_plain_rows(columns: Sequence[str], rows: Sequence[Sequence[str]], numbers: Sequence[str]) -> None:
    """Print one line for each row. This has to be fast, because there may be 100,000."""
    lines = [columns, *rows]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    right = [column in numbers for column in columns]
    for line in lines:
        cells = zip(line, widths, right, strict=True)
        line = "  ".join(cell.rjust(width) if r else cell.ljust(width) for cell, width, r in cells)
        write(line.rstrip(), flush=False)


def print_facts(facts: Iterable[tuple[str, object]]) -> None:
    """Print names and values in two columns. Mappings and lists take one line for each item."""
    rows = [(_FACTS.get(name, name.replace("_", " ")), _lines(value)) for name, value in facts]
    if not sys.stdout.isatty():
        _print_plain_facts(rows)
        return
    grid = Table.grid(padding=(0, 2))
    grid.add_column(style="bold", no_wrap=True)
    grid.add_column(overflow="fold")
    for name, value in rows:
        grid.add_row(name, Text(value))
    console().print(grid)


def _print_plain_facts(rows: Sequence[tuple[str, str]]) -> None:
    width = max((len(name) for name, _ in rows), default=0)
    for name, value in rows:
        for heading, line in zip_longest([name], value.splitlines(), fillvalue=""):
            write(f"{heading:<{width}}  {line}".rstrip())


def _lines(value: object) -> str:
    if isinstance(value, Mapping):
        return "\n".join(printable(f"{key} = {part}") for key, part in value.items()) or "-"
    if isinstance(value, list | tuple):
        return "\n".join(map(printable, value)) or "-"
    return "-" if value is None or value == "" else printable(value)


def print_processes(found: Mapping[str, Any]) -> None:
    """Print the result of `quorate processes`."""
    columns = ("pid", "name", "kind", "status", "mailbox")
    shown = found.get("shown") or []
    rows = [
        [entry.get(key) or ("" if key == "name" else entry.get(key)) for key in columns] for entry in shown
    ]
    print_rows(columns, rows, numbers=("mailbox",))
    left = int(found.get("processes") or 0) - len(rows)
    if left > 0:
        console().print(f"and {left:,} more")


def print_status(status: Mapping[str, Any]) -> None:
    """Print the result of `quorate status`, which describes a node or, from a database, the cluster."""
    of_cluster = "members" in status
    print_facts(_facts_of_cluster(status) if of_cluster else _facts_of_node(status))
    singletons = status.get("singletons") or []
    if singletons:
        console().print()
        print_singletons(singletons, up_to_date=of_cluster or (status.get("session_valid_for_s") or 0) > 0)
    more = int(status.get("more_singletons") or 0)
    if more:
        console().print(f"and {more:,} more singletons: `quorate singletons` lists all")
    if of_cluster:
        _print_names_and_classes(status)
    for trouble in status.get("troubles") or ():
        console().print()
        print_facts(_facts_of_trouble(trouble))


def _facts_of_trouble(one: Mapping[str, Any]) -> list[tuple[str, Any]]:
    least, others = "at least " * one["more"], one["objects"] - len(one["names"])
    facts = {
        "failing": one["title"],
        "objects": one["names"] and ", ".join(one["names"]) + f" and {least}{others:,} more" * (others > 0),
        "on": some_names(one["nodes"]),
        "since": one["since"] and _utc(one["since"]),
        "failures": one["failures"] > 1 and f"{least}{one['failures']:,}",
        "last error": one["error"] + f" at {one['where']}" * bool(one["where"]),
        "cure": one["cure"],
    }
    return [(name, value) for name, value in facts.items() if value]


def _print_names_and_classes(status: Mapping[str, Any]) -> None:
    if rows := [[one["listed"], one["node"], one["fence"]] for one in status["names"]]:
        console().print()
        print_rows(("name", "held on", "fence"), rows, numbers=("fence",))
    if status["more_names"]:
        console().print("and more names: `quorate names` lists all")
    for kind in status["not_exported"]:
        console().print(
            f"\nno running node exports {printable(kind)}, whose objects have been used. If it was renamed, export it with `formerly`"
        )


def _facts_of_cluster(status: Mapping[str, Any]) -> list[tuple[str, Any]]:
    store = status["store"]
    return [
        ("store", store["where"]),
        ("keys", f"{store['keys']} at revision {store['revision']}"),
        ("nodes", status["members"] or "none is running"),
    ]


def _facts_of_session(status: Mapping[str, Any]) -> list[tuple[str, Any]]:
    left_s, wait = float(status.get("session_valid_for_s") or 0.0), status.get("last_wait")
    session = f"valid for {left_s:.1f} s" if left_s > 0 else "none: names and singletons are unavailable"
    if wait and wait["state"] == "waiting":
        session = f"waits for the store since {_utc(wait['since'])}, and so do the objects that may"
    facts = [("session", session)]
    if status.get("grace_s"):
        why_not = ", but not in effect: a node older than 0.7.0 uses the database, or this node stops"
        facts.append(("grace", grace_text(status) + why_not * (not status["grace_in_effect_s"])))
    if wait and wait["state"] != "waiting":
        end = "the session has resumed" if wait["state"] == "resumed" else "the session was lost"
        facts.append(("last wait", f"{wait['waited_s']:.1f} s from {_utc(wait['since'])}; {end}"))
    return facts


def grace_text(node: Mapping[str, Any]) -> str:
    """The grace of a node in words; empty if it has none."""
    if not node.get("grace_s"):
        return ""
    return f"{node['grace_s']:g} s" + ", lossless store" * bool(node["lossless_store"])


def _utc(at: float) -> str:
    return f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S} UTC"


def _facts_of_node(status: Mapping[str, Any]) -> list[tuple[str, Any]]:
    store: Mapping[str, Any] = status.get("store") or {}
    linked = status.get("nodes") or []
    facts = [
        ("node", status.get("name")),
        ("linked to", ", ".join(linked) if linked else "nobody"),
        ("processes", status.get("processes")),
        *_facts_of_session(status),
    ]
    skews = {
        peer: link["skew_s"]
        for peer, link in (status.get("links") or {}).items()
        if link["skew_s"] is not None
    }
    if skews:
        peer = max(skews, key=lambda name: abs(skews[name]))
        facts.append(("clock skew", f"at most {abs(skews[peer]):.3f} s, to {peer}"))
    if status.get("waits_for"):
        facts.append(("waits for", status["waits_for"]))
    if store.get("engine") in IN_DATABASE:
        facts += [("store", store["engine"]), ("keys", f"{store['keys']} at revision {store['revision']}")]
    elif store:
        leader, role = store.get("leader"), str(store.get("role"))
        facts += [
            ("store", f"{store.get('engine')}, {_ROLES.get(role, role)}, term {store.get('term')}"),
            ("leader", leader or "none known"),
            (
                "voters",
                ", ".join(store.get("voters") or ())
                or ("this node alone" if store.get("engine") == "memory" else "not known yet"),
            ),
            ("log", f"applied {store.get('applied_index')} of {store.get('commit_index')} committed"),
            ("keys", f"{store.get('keys')} at revision {store.get('revision')}"),
        ]
    return facts


def print_singletons(singletons: Sequence[Mapping[str, Any]], *, up_to_date: bool) -> None:
    """Print where each singleton runs, its fence, and the node to which it is moving or pinned.

    A node without a session is not `up_to_date`: it shows what it last knew.
    """
    rows = []
    for item in singletons:
        owner, assigned, pin = item.get("owner"), item.get("assigned"), item.get("pin")
        nowhere = why_nowhere(item)
        notes = [f"moving to {assigned}"] if owner and assigned and owner != assigned else []
        notes += [f"pinned to {pin}"] if pin else []
        if item.get("error"):
            tries = item["failed_starts"]
            notes.append(
                f"fails to start: {item['error']} ({tries} attempts)"
                if tries
                else f"cannot start: {item['error']}"
            )
        if item.get("cannot_move"):
            notes.append(f"cannot move: {item['cannot_move']}")
        rows.append([item["listed"], owner or nowhere, item.get("fence") or "", ", ".join(notes)])
    where = "runs on" if up_to_date else "last known on"
    print_rows(("singleton", where, "fence", ""), rows, numbers=("fence",))


def why_nowhere(singleton: Mapping[str, Any]) -> str:
    """What to show instead of the node of a singleton that has no owner."""
    return next((state for state in ("paused", "failed") if singleton.get(state)), "nowhere yet")


class Events:
    """Prints events on stdout. If the reader of stdout has exited, the printing stops and the node continues."""

    def __init__(self, node: str, clock: Clock, *, as_json: bool) -> None:
        self._node = node
        self._clock = clock
        self._json = as_json
        self._heard = True

    def tell(self, event: str, text: str, **facts: Any) -> None:
        """Print one event: the time as in the log, and `text`. With JSON: `event`, `facts` and `time` (since the epoch)."""
        if not self._heard:
            return
        now = self._clock.wall()
        line = f"{datetime.fromtimestamp(now):%Y-%m-%d %H:%M:%S},{int(now % 1 * 1000):03} {printable(text)}"
        if self._json:
            line = json_text({"event": event, "time": round(now, 6), "node": self._node, **facts})
        try:
            # One write. Under PYTHONUNBUFFERED, print() makes two, so a reader could get an incomplete line.
            sys.stdout.write(line + "\n")
            sys.stdout.flush()
        except BrokenPipeError:
            self._heard = False
            sys.stdout = sys.stderr  # so that the interpreter reports no broken pipe when it exits
