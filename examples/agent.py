"""An agent that streams its answer to a browser, and continues when its node dies in the middle.

Install `fastapi` and `uvicorn`. Then, in three terminals, in an empty directory:

    python agent.py a
    python agent.py b
    python agent.py c

Open http://127.0.0.1:9201/trip and ask something. Kill the node that says "answering" with `kill -9`. After a moment, the answer
continues with its next word. A tool call that was interrupted is repeated with the same key, so the tool does its work only once.
Delete `agent-data` to begin anew.
"""

import argparse
import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import uvicorn
from fastapi import FastAPI, Query, Request
from fastapi.responses import HTMLResponse, StreamingResponse

import quorate
from quorate.asgi import lifespan

ANSWER = (
    "You asked: {} I look for a flight first. <search-flights> There is one on Friday, so I take it. <book-a-flight> "
    "You also need a bed. <book-a-hotel> That is all. Have a good trip!"
)
PAGE = """<!doctype html><meta charset="utf-8"><title>Agent</title>
<body style="font: 18px/1.5 system-ui; max-width: 40em; margin: 2em auto">
<form id="form"><input id="question" size="40" value="Can you plan my trip?" aria-label="Question" required> <button>Ask</button></form>
<p id="answer"></p><p id="note" role="status" style="color: #666"></p>
<script>
const ports = PORTS;  // in production, a load balancer picks a server that is alive
let source, retry;
function follow(turn, text, seen, port) {
  const query = new URLSearchParams({question: text, seen});
  source = new EventSource(`//${location.hostname}:${port}${location.pathname}/${turn}?${query}`);
  source.onmessage = event => { answer.append(JSON.parse(event.data)); seen++; note.textContent = "answering"; };
  source.addEventListener("done", () => { source.close(); note.textContent = "done"; });
  source.onerror = () => {  // without "done", the answer is not complete
    source.close();
    note.textContent = "connecting again";
    retry = setTimeout(follow, 500, turn, text, seen, ports[(ports.indexOf(port) + 1) % ports.length]);
  };
}
form.onsubmit = () => {
  source?.close();
  clearTimeout(retry);
  answer.textContent = "";
  follow(crypto.randomUUID(), question.value, 0, Number(location.port));
  return false;
};
</script>"""


class Services:
    """Stands for a model and for tools outside of the cluster. Tools remember the key of each request, as payment services do."""

    def __init__(self, folder: Path, seconds: float) -> None:
        self.folder, self.seconds = folder, seconds

    async def model(self, question: str, written: list[str]) -> AsyncIterator[str]:
        """The rest of an answer that begins with `written`."""
        for word in ANSWER.format(question).split()[len(written) :]:
            await asyncio.sleep(self.seconds / 10)
            yield word

    async def tool(self, name: str, key: str) -> str:
        self.folder.mkdir(parents=True, exist_ok=True)
        try:
            (self.folder / key.encode().hex()).touch(exist_ok=False)
        except FileExistsError:
            return f"[{name}: was done before]"
        print(f"calling: {name}", flush=True)
        await asyncio.sleep(self.seconds)
        return f"[{name}: done]"


@dataclass
class Transcript:
    tokens: quorate.Table[tuple[str, int], str]  # by turn and position


class Session(quorate.Durable[Transcript], name="session"):
    """One conversation. It takes one turn at a time, and its state has the tokens of each."""

    def __init__(self, services: Services) -> None:
        self.services = services

    @quorate.idempotent  # if the owner dies, the stream continues on the next one
    async def answer(self, turn: str, question: str, seen: int) -> AsyncIterator[str]:
        """The tokens of an answer after the first `seen`: those that are saved, and then new ones."""
        print(f"answering: {question}", flush=True)
        tokens, written = self.state.tokens, list[str]()
        while (turn, len(written)) in tokens:
            written.append(tokens[turn, len(written)])
        for token in written[seen + quorate.stream_position() :]:
            yield token
        number = len(written)
        async for word in self.services.model(question, written):
            if word.startswith("<"):
                word = await self.services.tool(word.strip("<>"), key=f"{self.name}/{turn}/{number}")
            tokens[turn, number] = token = f"{word} "
            number += 1
            yield token  # it is saved before it is sent


def application(letter: str, port: int, seconds: float) -> FastAPI:
    nodes = {each: f"{each}@127.0.0.1:{port + number}" for number, each in enumerate("abc")}
    ports = [port + 100 + number for number in range(3)]
    opened = lifespan(
        name=nodes[letter],
        cookie="only-for-an-example",
        voters=list(nodes.values()),
        data_dir=f"agent-data/{letter}",
        exports=[quorate.factory(Session, Services(Path("agent-data/tools"), seconds))],
        ready_s=600,
    )
    app = FastAPI(lifespan=opened, openapi_url=None)

    @app.get("/{name}")
    async def page(name: str) -> HTMLResponse:
        return HTMLResponse(PAGE.replace("PORTS", json.dumps(ports)))

    @app.get("/{name}/{turn}")
    async def answer(
        request: Request, name: str, turn: str, question: str, seen: Annotated[int, Query(ge=0)] = 0
    ) -> StreamingResponse:
        node: quorate.Node = request.state.node
        session = node.entity(Session, name).within(30 + seconds)  # for each token; it allows for a takeover

        async def events() -> AsyncIterator[str]:
            async with session.stream(Session.answer, turn, question, seen) as tokens:
                async for token in tokens:
                    yield f"data: {json.dumps(token)}\n\n"
            yield "event: done\ndata:\n\n"

        headers = {"Cache-Control": "no-store"}
        if (origin := request.headers.get("origin", "")) in [
            f"http://{request.url.hostname}:{one}" for one in ports
        ]:
            headers["Access-Control-Allow-Origin"] = origin
        return StreamingResponse(events(), media_type="text/event-stream", headers=headers)

    return app


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("node", choices="abc")
    parser.add_argument(
        "port", nargs="?", type=int, default=9101, help="port of node a (9101); HTTP is 100 higher"
    )
    parser.add_argument(
        "--seconds", type=float, default=4.0, help="how long each tool takes, and ten words (4)"
    )
    given = parser.parse_args()
    uvicorn.run(
        application(given.node, given.port, given.seconds), port=given.port + 100 + "abc".index(given.node)
    )
