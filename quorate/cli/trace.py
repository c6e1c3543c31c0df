"""`quorate trace`: prints the story of one object as it happens."""

from collections.abc import Callable
from datetime import datetime
from typing import Annotated, Any

import typer

from quorate.core import CallTimeout, LinkError, RealClock, sleep
from quorate.core.runtime.escapes import printable
from quorate.core.values.address import has_no_port
from quorate.loop import run_command
from quorate.operations.local_client import Client, LocalClient
lazy from quorate.operations.stories.follower import Follower
lazy from quorate.operations.stories.story import Line

from . import connect, output
from .entities import any_client, request
from .json_text import json_text
from .options import ACCESS, Access, At

POLL_S = 0.2
ANSWER_S = 3.0
RECONNECT_S = 30.0


def trace(
    name: Annotated[str, typer.Argument(help="A singleton, or the class of an entity.", metavar="NAME")],
    key: Annotated[str | None, typer.Argument(help="The key of that entity.")] = None,
    at: At = None,
    access: Access = ACCESS,
    json: Annotated[bool, typer.Option("--json", help="Print one JSON line per event on stdout.")] = False,
) -> None:
    """Show the messages of a singleton or an entity as they come, with its saves, calls and moves. Ctrl-C ends it.

    It shows arguments, results and states. It does not start the object.
    """
    show = _print_json if json else _print
    run_command(
        _Trace(access, show).run(
            connect.chosen_node(at, access), [None, name] if key is None else [name, key]
        )
    )


class _Trace:
    """If the node that it asks is lost, it goes on with another one of those that may have the object."""

    def __init__(self, access: Access, show: Callable[[Line], None]) -> None:
        self._access = access
        self._show = show
        self._clock = RealClock()
        self._follower = Follower()
        self._others: list[str] = []
        self._missing: list[str] = []
        self._answered_at = self._clock.monotonic()

    async def run(self, node: str | None, typed: list[str | None]) -> None:
        target = None
        while True:
            try:
                async with any_client(node, self._access) as (client, unreached):
                    if isinstance(client, LocalClient):
                        raise LinkError(f"a trace needs a link with a node: {unreached or 'none is running'}")
                    if target is None:
                        found = await request(client, "find_object", typed)
                        target = found["target"]
                        output.say(f"tracing {found['title']}; Ctrl-C ends it", err=True)
                    await self._follow(client, target)
            except LinkError, CallTimeout:
                if target is None or self._clock.monotonic() > self._answered_at + RECONNECT_S:
                    raise
            if node is not None:  # otherwise the database lists the nodes
                self._others = [*(one for one in self._others if one != node), node]
                node = self._others[0]
            await sleep(self._clock, POLL_S)

    async def _follow(self, client: Client, target: Any) -> None:
        while True:
            args = [*target, self._follower.cursors, True]
            answer: Any = await client.request("story", args, timeout_s=ANSWER_S)
            self._answered_at = self._clock.monotonic()
            self._others = [one for one in answer["nodes"] if not has_no_port(one)]
            for why in answer["missing"] if answer["missing"] != self._missing else ():
                output.say(f"quorate: the story may be incomplete: {why}", err=True)
            self._missing = answer["missing"]
            for line in self._follower.take(answer["answers"]):
                self._show(line)
            await sleep(self._clock, POLL_S)


def _print(line: Line) -> None:
    number = f"#{line.message}" if line.message else ""
    timing = f"  ({line.timing})" if line.timing else ""
    at = f"{datetime.fromtimestamp(line.at):%H:%M:%S.%f}"[:-3]
    print(printable(f"{at} {line.node} {number:>5} {'  ' * line.is_inner}{line.words}{timing}"), flush=True)


def _print_json(line: Line) -> None:
    facts = {
        name: getattr(line, name) for name in ("at", "node", "message", "kind", "wait_s", "took_s", "save_s")
    }
    print(json_text(facts | {"text": line.words}), flush=True)
