"""The operator's page as an ASGI application. Needs `pip install 'quorate[ui]'`.

GET  /  /static/…   the page, which contains no data
POST /session       exchanges a one-time token for a session (`quorate ui` only)
GET  /settings      what this viewer may do
GET  /view?…        the document of a view (see `Query`)
GET  /events?…      the same as server-sent events
POST /actions       carries out an action
"""

import json
import logging
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from inspect import isawaitable
from pathlib import Path
from typing import Any

from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.middleware.exceptions import ExceptionMiddleware
from starlette.requests import ClientDisconnect, Request
from starlette.responses import FileResponse, JSONResponse, PlainTextResponse, Response, StreamingResponse
from starlette.routing import Mount, Route, Router
from starlette.staticfiles import StaticFiles
from starlette.types import Message, Receive, Scope, Send

from quorate.core import ConfigError, QuorateError, RealEntropy, RemoteError
from quorate.node import Node, admin_client_of
from quorate.operations.local_client import client_for

from .access import Hosts, Tokens
from .names import Names
from .overview import Overview
from .peers import Peers
from .query import Query
from .updates import Updates

log = logging.getLogger("quorate.dashboard")

STATIC = Path(__file__).with_name("static")
BODY_LIMIT_BYTES = 64 * 1024  # an action has an id, and the name that confirms it
HEADERS = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    ),
    "x-content-type-options": "nosniff",
    "referrer-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store",
}

User = Callable[[Request], "str | Awaitable[str | None] | None"]


class Page:
    """The operator's page, as an ASGI application.

    `overview(scope)` is called for the first request that needs the cluster.
    `user(request)` returns who is looking, or None to refuse the request.
    """

    def __init__(
        self,
        overview: Callable[[Scope], Overview],
        *,
        user: User,
        tokens: Tokens | None = None,
        hosts: Collection[str] = (),
        actions: bool = False,
        label: str = "",
    ) -> None:
        self.closing = False
        """Set it to end all streams."""
        self._create = overview
        self._opened: tuple[Overview, Updates] | None = None
        self._user = user
        self._tokens = tokens
        self._hosts = Hosts(hosts)
        self._actions = actions
        self._label = label
        routes = [
            Route("/", self._index),
            Mount("/static", StaticFiles(directory=STATIC)),
            Route("/session", self._session, methods=["POST"]),
            Route("/settings", self._settings),
            Route("/view", self._view),
            Route("/events", self._events),
            Route("/actions", self._act, methods=["POST"]),
        ]
        self._app = ExceptionMiddleware(Router(routes), {QuorateError: _failure})

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        refusal = self._hosts.refusal(Request(scope)) if scope["type"] == "http" else None
        app = self._app if refusal is None else PlainTextResponse(refusal, 403)
        await app(scope, receive, send_with_headers)

    async def _index(self, request: Request) -> Response:
        return FileResponse(STATIC / "index.html")

    async def _session(self, request: Request) -> Response:
        (token,) = await _fields(request, "token")
        session = None if self._tokens is None else self._tokens.redeem(token)
        if session is None:
            raise HTTPException(
                401, "This link was used already. Open the last one that `quorate ui` has printed."
            )
        return JSONResponse({"session": session})

    async def _settings(self, request: Request) -> Response:
        return JSONResponse(
            {"user": await self._who(request), "actions": self._actions, "label": self._label}
        )

    async def _view(self, request: Request) -> Response:
        await self._who(request)
        overview, _ = self._open(request)
        return JSONResponse(await overview.read(Query.parse(request.query_params)))

    async def _events(self, request: Request) -> Response:
        await self._who(request)
        _, updates = self._open(request)
        query, last_id = Query.parse(request.query_params), request.headers.get("last-event-id", "")
        events = updates.stream(query, last_id, lambda: self.closing)
        return StreamingResponse(events, media_type="text/event-stream", headers={"x-accel-buffering": "no"})

    async def _act(self, request: Request) -> Response:
        who = await self._who(request)
        if not self._actions:
            raise HTTPException(403, "this page is read-only, so nothing was done")
        action, id, node, to, confirmed, why = await _fields(
            request, "action", "id", "node", "to", "confirmed", "why"
        )
        overview, _ = self._open(request)
        done = await overview.act(action, id=id, node=node, to=to, confirmed=confirmed, who=who, why=why)
        log.info("%r: %r, because: %r", who, done, why)
        return JSONResponse({"done": done})

    async def _who(self, request: Request) -> str:
        if request.headers.get("sec-fetch-site") in (
            "cross-site",
            "same-site",
        ):  # such as an image, which has no Origin
            raise HTTPException(403, "the request comes from another site")
        user = self._user(request)
        user = await user if isawaitable(user) else user
        if not isinstance(user, str | None):  # such as Starlette's `UnauthenticatedUser`
            raise ConfigError(f"the function `user` must return a str or None, not a {type(user).__name__}")
        if not user:
            again = "Log in" if self._tokens is None else "Open the last link that `quorate ui` has printed"
            raise HTTPException(401, f"{again} to see this page.")
        return user

    def _open(self, request: Request) -> tuple[Overview, Updates]:
        if self._opened is None:
            overview = self._create(request.scope)
            self._opened = overview, Updates(overview, RealEntropy().token(4).hex())
        return self._opened


def mounted(
    node: Node | None, *, user: User, hide_names: bool, show_states: bool = False, **options: Any
) -> Page:
    """The page inside an application. See `quorate.asgi.dashboard`."""

    def overview(scope: Scope) -> Overview:
        own = node or scope.get("state", {}).get("node")
        if own is None:
            raise ConfigError("the page has no node: pass one to `dashboard`, or use `quorate.asgi.lifespan`")
        names = Names(own.lowlevel.runtime.entropy.token(16) if hide_names else None)
        create = partial(client_for, own=own, dial=partial(admin_client_of, own))
        return Overview(Peers(own.lowlevel.runtime.clock, create), [own.name], names, states=show_states)

    return Page(overview, user=user, **options)


async def _fields(request: Request, *names: str) -> list[str]:
    """Read texts from a small JSON object. Those that are missing are empty."""
    body = b""
    try:
        async for part in request.stream():
            if len(body := body + part) > BODY_LIMIT_BYTES:
                raise HTTPException(413)
        found: Any = json.loads(body)
        return [found.get(name, "").encode().decode() for name in names]
    except ValueError, AttributeError, RecursionError, ClientDisconnect:
        raise ConfigError(f"the body must be a JSON object with the texts {', '.join(names)}") from None


def _failure(request: Request, error: Exception) -> Response:
    if isinstance(error, ConfigError):
        return PlainTextResponse(str(error), 400)
    if isinstance(error, RemoteError):
        return PlainTextResponse(f"{error.type_name}: {error.text}", 409)
    return PlainTextResponse(f"{error}. It is not known whether the action was carried out", 504)
