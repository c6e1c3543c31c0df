"""Passes the tokens of `agent.py` on to a browser, as server-sent events. `agent.py` says how to run both."""

from collections.abc import AsyncIterator

from agent import STORE, Session
from fastapi import FastAPI, Request
from fastapi.responses import HTMLResponse, StreamingResponse

from quorate.asgi import lifespan

app = FastAPI(lifespan=lifespan(store=STORE))
PAGE = """<!doctype html><p id="answer"></p><script>
const events = new EventSource(`/trip/${crypto.randomUUID()}?steps=flight,hotel,dinner`);
events.onmessage = event => answer.append(event.data + " ");
events.addEventListener("done", () => events.close());
</script>"""


@app.get("/")
async def page() -> HTMLResponse:
    return HTMLResponse(PAGE)


@app.get("/{session_id}/{turn_id}")
async def turn(request: Request, session_id: str, turn_id: str, steps: str) -> StreamingResponse:
    session = request.state.node.entity(Session, session_id).within(120)  # seconds for each token
    seen = int(request.headers.get("last-event-id", 0))  # from a browser that connects again

    async def events() -> AsyncIterator[str]:
        async with session.stream(Session.turn, turn_id, steps.split(",")) as tokens:
            async for token in tokens:
                if tokens.position > seen:
                    yield f"id: {tokens.position}\ndata: {token}\n\n"
        yield "event: done\ndata:\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")
