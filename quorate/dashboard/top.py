"""The interactive part of `quorate top`: keys change the query, and the screen follows it."""

import asyncio
import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, TypeVar

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.text import Text

from quorate.core import timeout

from .overview import Document, Overview
from .query import KEYS, ORDERS, VIEWS, Query
from .terminal import Drawing, status, text

T = TypeVar("T")

INTERVAL_S = 1.0  # between updates; drawing costs more in a terminal than on the page
FRAME_LINES = 9  # that are not rows of a table; the tabs may take two
NODE_LINES = 5  # that the list of names leaves for the counts of the nodes
_KEY = re.compile(r"\x1b[\[O][0-9;]*[A-Za-z~]|.", re.DOTALL)
_NAMES = {"\x1b[A": "k", "\x1bOA": "k", "\x1b[B": "j", "\x1bOB": "j", "\x1b[5~": "<", "\x1b[6~": ">"}
_ENTER, _ESCAPE, _ERASE = ("\r", "\n"), "\x1b", ("\x7f", "\b")
_HELP = {
    "singletons": "j k rows  enter open  < > pages  / filter  s order",
    "jobs": "j k rows  enter open  < > pages  / filter  s order",
    "entities": "j k rows  enter open  < first  > next page  / search",
    "names": "j k rows  enter open  < > pages  / filter",
    "nodes": "< > pages",
    "processes": "j k rows  enter open  n node  s order",
    "ring": "n node that leaves",
    "drain": "n node",
    "pools": "j k rows  enter open  < > pages",
}


class Screen:
    """What `quorate top` shows. Pure: `press` changes it, and `document` is set from outside."""

    def __init__(self, query: Query) -> None:
        self.query = query
        self.document: Document | None = None
        self.cursor = 0
        self.typing = False  # keys go to the filter
        self.paused = False
        self.ended = False

    def press(self, key: str) -> None:
        query, data = self.query, self._data()
        if self.typing:
            self.typing = key not in (*_ENTER, _ESCAPE)
            typed = (
                ""
                if key == _ESCAPE
                else query.filter[:-1]
                if key in _ERASE
                else query.filter + key * key.isprintable()
            )
            self._show(filter=typed, offset=0, after="")
            return
        key, rows = _NAMES.get(key, key), data.get("rows") or ()
        if key == "q":
            self.ended = True
        elif key in (" ", "p"):
            self.paused = not self.paused
        elif view := next((view for view in VIEWS if KEYS[view] == key), None):
            self._show(view=view, filter="", order="", offset=0, open="", node="", after="")
        elif key in ("j", "k"):
            self.cursor = max(0, min(len(rows) - 1, self.cursor + (1 if key == "j" else -1)))
        elif key in ("<", ">") and "offset" in data:
            offset = max(0, query.offset + (query.limit if key == ">" else -query.limit))
            self._show(offset=offset if offset < data["total"] else query.offset)
        elif key in ("<", ">") and "next" in data:
            self._show(after=(data["next"] or query.after) if key == ">" else "")
        elif (
            key in _ENTER
            and query.view in (*ORDERS, "entities", "pools", "names")
            and self.cursor < len(rows)
        ):
            self._show(open=str(rows[self.cursor]["id"]), node=data.get("node", ""))
        elif key == _ESCAPE:
            self._show(open="")
        elif key == "/" and query.view in ("singletons", "jobs", "entities", "names"):
            self.typing = True
        elif key == "s" and query.view in ORDERS:
            self._show(order=_after(query.order, ORDERS[query.view]), offset=0)
        elif key == "n" and data and self.document is not None:
            nodes = [*[""] * (query.view == "ring"), *self.document["nodes"]] or [""]
            self._show(node=_after(data.get("node") or data.get("leaving") or "", nodes), open="")

    def __rich__(self) -> RenderableType:
        tabs = Text(" ").join(
            Text(f"{KEYS[view]} {view}", "reverse" if view == self.query.view else "")
            for view in VIEWS
            if view != "pools" or self._shows_pools()
        )
        keys = "esc back" if self.query.open else _HELP.get(self.query.view, "")
        pause = "PAUSED, space continues" if self.paused else "space pause"
        hint = f"filter: {self.query.filter}_" if self.typing else f"{keys}  {pause}  q quit".strip()
        body: list[RenderableType] = []
        if self.document is not None:
            body = [status(self.document), Text(), Drawing(self.document, self.query, self.cursor)]
        return Group(tabs, text(hint, "" if self.typing else "dim"), *body)

    def room(self, height: int) -> int:
        """How many rows fit into a terminal with so many lines."""
        data = self._data()
        other = (
            data.get("nodes", [])[:NODE_LINES] if self.query.view == "names" else data.get("classes") or ()
        )
        return max(1, min(200, height - FRAME_LINES - (len(other) + 2) * bool(other)))

    def _shows_pools(self) -> bool:
        return self.query.view == "pools" or bool(self.document and self.document["pools"])

    def _data(self) -> dict[str, Any]:
        current = self.document is not None and self.document["view"] == self.query.view
        return (self.document["data"] if current and self.document is not None else None) or {}

    def _show(self, **changes: Any) -> None:
        self.query, self.paused = replace(self.query, **changes).checked(), False
        if changes.keys() - {"open", "node"}:
            self.cursor = 0


async def run(overview: Overview, query: Query, console: Console) -> None:
    """Show the screen until the user quits."""
    screen, pressed = Screen(query), asyncio.Event()

    def press(key: str) -> None:
        screen.press(key)
        pressed.set()

    with _keys(press), Live(screen, console=console, screen=True, auto_refresh=False) as live:
        while not screen.ended:
            pressed.clear()
            if not screen.paused:
                asked = screen.query = replace(screen.query, limit=screen.room(console.height))
                document = await overview.read(asked)
                if screen.query != asked:
                    continue
                screen.document = document
            live.refresh()
            with suppress(TimeoutError):
                async with timeout(overview.clock, INTERVAL_S):
                    await pressed.wait()


@contextmanager
def _keys(press: Callable[[str], object]) -> Iterator[None]:
    """Call `press` for each key, without waiting for a line. When the terminal is gone, that is a "q"."""
    import termios  # not on Windows
    import tty

    loop, terminal = asyncio.get_running_loop(), sys.stdin.fileno()

    def read() -> None:
        try:
            typed = os.read(terminal, 1024).decode(errors="ignore") or None
        except OSError:
            typed = None
        for key in _KEY.findall(typed or f"{_ESCAPE}q"):
            press(key)

    before = termios.tcgetattr(terminal)
    tty.setcbreak(terminal)
    loop.add_reader(terminal, read)
    os.set_blocking(
        terminal, True
    )  # uvloop has changed that, which would make writes to the same terminal fail
    try:
        yield
    finally:
        loop.remove_reader(terminal)
        with suppress(termios.error):
            termios.tcsetattr(terminal, termios.TCSADRAIN, before)


def _after(current: T, choices: Sequence[T]) -> T:
    return choices[(choices.index(current) + 1) % len(choices) if current in choices else 0]
