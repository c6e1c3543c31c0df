"""A document that several browsers edit, through different servers. Each document is an entity.

In three terminals, in an empty directory (`pip install fastapi uvicorn`):

    python document.py a
    python document.py b
    python document.py c

Open http://127.0.0.1:9201/notes and http://127.0.0.1:9202/notes, and add lines in both. Any other word is another document.
Kill any one server: the pages of the others continue after some seconds, with every line that they have shown.

With `rooms = {}` in a web application, each worker would have its own lobby. Here each room is an entity, and the servers keep only
the connections, so you need no sticky sessions. All users see the lines in the same order, and a line that any user has seen is never
lost. `rooms/server.py` solves the same problem with singletons and websockets.

- A connection closes when its server dies. The client must reconnect, and resend the lines that it has not got back. Give each line
  an id, so that the room can ignore a repeat.
- Check that the user may enter the room, and limit the length of a line.
- For thousands of listeners, a list of who is present, or updates that may be lost, use a group. See `docs/websockets.md`.
"""

import argparse
import asyncio
from contextlib import suppress
from dataclasses import dataclass

import uvicorn
from fastapi import FastAPI, Request
from fastapi.responses import HTMLResponse

import quorate
from quorate.asgi import lifespan

POLL_S = 2.0  # short, because a node that stops waits for the calls in progress
PAGE = """<!doctype html><title>A shared document</title><pre id=text></pre>
<form id=form><input id=line autofocus size=60> <button>Add</button></form>
<script>
async function ask(query, method) {  // both requests may be repeated
  for (;;) {
    const reply = await fetch(`${location.pathname}/lines?${new URLSearchParams(query)}`, {method}).catch(() => null);
    if (reply?.ok) return reply.json();
    await new Promise(done => setTimeout(done, 1000));
  }
}
form.onsubmit = () => { ask({id: crypto.randomUUID(), text: line.value}, "POST"); line.value = ""; return false; };
(async () => {
  for (let count = 0;;) for (const one of await ask({after: count}, "GET")) { text.append(one + "\\n"); count++; }
})();
</script>"""


@dataclass
class Text:
    lines: quorate.Table[int, str]
    numbers: quorate.Table[str, int]  # of the lines, by the ids that the browsers have given them


class Document(quorate.Durable[Text]):
    """Keeps the lines, and wakes the browsers that wait for a new one."""

    def take_over(self, state: None) -> None:
        self.changed = asyncio.Event()

    @quorate.idempotent
    def add(self, line_id: str, text: str) -> None:
        number = self.state.numbers.setdefault(line_id, len(self.state.lines))
        self.state.lines[number] = text
        self.changed.set()
        self.changed = asyncio.Event()

    @quorate.idempotent
    @quorate.reentrant
    async def after(self, count: int) -> list[str]:
        """The lines after the first `count`. If there are none, wait a while for one."""
        if len(self.state.lines) <= count:
            with suppress(TimeoutError):
                await asyncio.wait_for(self.changed.wait(), POLL_S)
        lines = self.state.lines
        return [lines[number] for number in range(len(lines))[count:]]


def application(letter: str, port: int) -> FastAPI:
    nodes = {each: f"{each}@127.0.0.1:{port + number}" for number, each in enumerate("abc")}
    opened = lifespan(
        lambda: quorate.Node(
            nodes[letter],
            cookie="only-for-an-example",
            voters=list(nodes.values()),
            data_dir=f"document-data/{letter}",
            exports=[Document],
        )
    )
    app = FastAPI(lifespan=opened, openapi_url=None)

    def document(request: Request, name: str) -> quorate.Ref[Document]:
        node: quorate.Node = request.state.node
        return node.entity(Document, name).within(20)

    @app.get("/{name}")
    async def page(name: str) -> HTMLResponse:
        return HTMLResponse(PAGE)

    @app.get("/{name}/lines")
    async def lines(request: Request, name: str, after: int) -> list[str]:
        return await document(request, name).call(Document.after, after)

    @app.post("/{name}/lines")
    async def add(request: Request, name: str, id: str, text: str) -> None:
        await document(request, name).call(Document.add, id, text)

    return app


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("node", choices="abc")
    parser.add_argument(
        "port", nargs="?", type=int, default=9101, help="port of node a (9101); HTTP is 100 higher"
    )
    given = parser.parse_args()
    uvicorn.run(application(given.node, given.port), port=given.port + 100 + "abc".index(given.node))
