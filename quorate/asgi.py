"""A node that lives as long as a web application, on its event loop.

    app = FastAPI(lifespan=quorate.asgi.lifespan(exports=[Ledger], store=os.environ["DATABASE_URL"], ready_s=0))

    @app.get("/balance")
    async def balance(request: Request) -> int:
        return await (await request.state.node.singleton(LEDGER)).call(Ledger.balance)

`lifespan` is for Starlette, FastAPI and Litestar; in Litestar, the node is `request.app.state.node`. `WithNode` wraps any
ASGI application, for example Django's, which has no lifespan. `WithHealth` adds `/livez` and `/readyz` to any of them.
The server must send lifespan events, as uvicorn, Hypercorn and Granian do. Under Daphne, use `quorate.start`.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, MutableMapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, TypedDict, Unpack

from .configuration.options import MAKES_NODE, NodeOptions
from .core import ConfigError
from .node import Node, checked_options, for_worker

if TYPE_CHECKING:
    from .shared_metrics import SharedMetrics

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Application = Callable[[Message, Receive, Send], Awaitable[None]]


log = logging.getLogger("quorate.node")


class State(TypedDict):
    """What each request finds in its `state`."""

    node: Node


def lifespan(
    create: Callable[[], Node] | None = None,
    *,
    ready_s: float = 60.0,
    drain_s: float = 10.0,
    metrics: "SharedMetrics | None" = None,
    **options: Unpack[NodeOptions],
) -> Callable[[Any], AbstractAsyncContextManager[State]]:
    """Return a lifespan that opens a node, and closes it when the application ends.

    `options` are the arguments of `Node`. Or pass a function, `create`, that returns the node.
    Raises what `Node` raises for invalid arguments.

    The application accepts requests as soon as names and singletons are available. If that takes more than `ready_s`
    seconds, its start fails. With `ready_s=0`, it does not wait: it serves while the store is away, and the node joins later.
    At its end, the node first hands its singletons over, for at most `drain_s` seconds.
    With `metrics`, a `quorate.shared_metrics.SharedMetrics`, the node's metrics are served with those of the other workers.

    A worker does not react to SIGTERM while it waits for the store.
    """
    if metrics is not None and not hasattr(metrics, "publishing"):
        raise ConfigError(f"metrics must be a quorate.shared_metrics.SharedMetrics, not {metrics!r}")
    if create is None:
        create = partial(Node, **checked_options(options))
    elif not callable(create):
        raise ConfigError("name the arguments of the node, as in lifespan(exports=[poll], store=url)")
    elif options:
        raise ConfigError(
            f"a function makes the node, so pass {', '.join(options)} to the Node in that function"
        )

    @asynccontextmanager
    async def run(app: Any) -> AsyncIterator[State]:
        node = for_worker(create())
        await node.open()  # not `async with`, whose drain would outlast `drain_s` after a forced exit
        try:
            async with nullcontext() if metrics is None else metrics.publishing(node):
                if ready_s != 0:
                    await node.ready(timeout_s=ready_s)
                with _in_state_of(app, node):
                    yield State(node=node)
                await node.drain(drain_s)
        finally:
            await node.close()

    setattr(run, MAKES_NODE, create)
    return run


@contextmanager
def _in_state_of(app: Any, node: Node) -> Iterator[None]:
    """Set `app.state.node`, unless the application uses that name. Litestar discards what a lifespan yields."""
    state: Any = getattr(app, "state", None)
    try:
        free = not hasattr(state, "node")
        if free:
            state.node = node
    except AttributeError:  # it has no such state
        free = False
    try:
        yield
    finally:
        if free and getattr(state, "node", None) is node:  # the application may have deleted or replaced it
            del state.node


class WithNode:
    """An ASGI application with a node. Each request finds it in `scope["state"]["node"]`.

    The arguments are those of `lifespan`. If `app` has a lifespan too, it runs while the node is open, and finds it there.
    """

    def __init__(
        self,
        app: Application,
        create: Callable[[], Node] | None = None,
        *,
        ready_s: float = 60.0,
        drain_s: float = 10.0,
        metrics: "SharedMetrics | None" = None,
        **options: Unpack[NodeOptions],
    ) -> None:
        self._app = app
        self._lifespan = lifespan(create, ready_s=ready_s, drain_s=drain_s, metrics=metrics, **options)
        self._state: dict[str, Any] = {}
        setattr(self, MAKES_NODE, getattr(self._lifespan, MAKES_NODE))

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._live(scope, receive, send)
        elif not self._state:
            raise RuntimeError(
                "the node is not open: run this application on a server with lifespan events, such as uvicorn, Hypercorn "
                "or Granian. Daphne sends none: there, call quorate.start(...) instead of WithNode"
            )
        else:
            await self._app({**scope, "state": {**scope.get("state", {}), **self._state}}, receive, send)

    async def _live(self, scope: Message, receive: Receive, send: Send) -> None:
        """Handle the lifespan: see https://asgi.readthedocs.io/en/latest/specs/lifespan.html"""
        await receive()  # lifespan.startup
        step = "startup"
        try:
            async with self._lifespan(self._app) as opened:
                state = {**scope.get("state", {}), **opened}
                async with _lifespan_of(self._app, {**scope, "state": state}):
                    self._state = state
                    await send({"type": "lifespan.startup.complete"})
                    await receive()  # lifespan.shutdown
                    step = "shutdown"
        except Exception as error:
            await send({"type": f"lifespan.{step}.failed", "message": str(error)})
            raise
        finally:
            self._state = {}
        await send({"type": "lifespan.shutdown.complete"})


class WithHealth:
    """An ASGI application that also answers `GET /livez` and `GET /readyz`: with 200, or with 503 and the reason.

        app.add_middleware(WithHealth)                      # FastAPI or Starlette, with `lifespan`
        application = WithNode(WithHealth(app), store=url)  # any other, such as Django's

    It reports on `node`, by default the one in the request's state. The reason may contain the addresses of nodes.
    """

    def __init__(self, app: Application, node: Node | None = None) -> None:
        self._app = app
        self._node = node

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        asks = scope["type"] == "http" and scope["method"] in ("GET", "HEAD")
        path = scope["path"].removeprefix(scope.get("root_path", "")) if asks else ""
        if path not in ("/livez", "/readyz"):
            return await self._app(scope, receive, send)
        node = self._node or scope.get("state", {}).get("node")
        if node is None:
            raise RuntimeError(
                "WithHealth finds no node: use it with `lifespan`, inside `WithNode`, or pass `node`. "
                "With Litestar, use WithNode(WithHealth(app), ...)"
            )
        health = node.health()
        good, word = (health.live, "live") if path == "/livez" else (health.ready, "ready")
        body = f"{word if good else health.why}\n".encode(errors="replace")
        headers = [
            (b"content-type", b"text/plain; charset=utf-8"),
            (b"content-length", b"%d" % len(body)),
            (b"cache-control", b"no-store"),
        ]
        await send({"type": "http.response.start", "status": 200 if good else 503, "headers": headers})
        await send({"type": "http.response.body", "body": body if scope["method"] == "GET" else b""})


@asynccontextmanager
async def _lifespan_of(app: Application, scope: Message) -> AsyncIterator[None]:
    """Run the lifespan of `app` itself, if it has one."""
    events: asyncio.Queue[Message] = asyncio.Queue()
    answers: asyncio.Queue[Message | None] = asyncio.Queue()  # None: `app` has returned or raised an error

    async def answer(message: Message) -> None:
        if not message["type"].startswith("lifespan."):
            raise ValueError(f"{message['type']} does not answer a lifespan event")
        answers.put_nowait(message)

    async def run() -> None:
        try:
            await app(scope, events.get, answer)
        finally:
            answers.put_nowait(None)

    async def tell(step: str) -> Message | None:
        events.put_nowait({"type": f"lifespan.{step}"})
        answered = None if running.done() else await answers.get()
        if answered is not None and answered["type"] != f"lifespan.{step}.complete":
            raise RuntimeError(answered.get("message") or f"the application answered {answered['type']}")
        return answered

    running = asyncio.create_task(run())
    try:
        supported = await tell("startup") is not None
        if not supported and (error := running.exception()):
            log.info("the application does not handle lifespan events: %r", error)
        yield
        await tell("shutdown")
        if supported:
            await running
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


def dashboard(
    node: Node | None = None,
    *,
    user: Callable[[Any], str | Awaitable[str | None] | None] | None = None,
    hosts: Collection[str] = (),
    actions: bool = False,
    hide_names: bool = False,
    label: str = "",
    show_states: bool = False,
) -> Application:
    """Return the operator's page as an ASGI application to mount. Needs `pip install 'quorate[ui]'`.

        app.mount("/quorate", quorate.asgi.dashboard(user=logged_in_admin, hosts=["admin.example.com"]))

    * `node`: the node whose cluster is shown. The default is that of `lifespan` or `WithNode`.
    * `user`: gets Starlette's `Request`, and returns who is logged in, or None to refuse the request. It is required.
    * `hosts`: the names under which the page is opened, besides `localhost`.
    * `actions`: allow moves, drains and the like. Each is logged with the user and the reason.
    * `hide_names`: show aliases instead of the names of singletons, jobs, entities and processes.
    * `show_states`: show the states of entities. They may hold private data.
    * `label`: shown at the top, such as "production".

    An open tab delays the server's shutdown by up to 10 s. Entities are counted only while somebody looks, every 5 s at
    most. A node's figures are red at the limits of the alerts, and a mailbox from 100 messages. Runners appear only with
    their pool.

    Raises `ConfigError`.
    """
    try:
        from .dashboard.web import mounted
    except ImportError as error:
        raise ConfigError(f"the page needs more packages: pip install 'quorate[ui]' ({error})") from error
    if user is None:
        raise ConfigError(
            "the page needs a login, and FastAPI's dependencies do not protect a mounted application. Pass a function that "
            "gets the request, and returns who is logged in, or None. To admit those to whom Starlette's "
            'AuthenticationMiddleware gives the scope "operator", pass user=lambda request: request.user.display_name '
            'if "auth" in request.scope and "operator" in request.auth.scopes else None'
        )
    if show_states and hide_names:
        raise ConfigError("hide_names=True also hides states, so it cannot be used with show_states=True")
    return mounted(
        node,
        user=user,
        hosts=hosts,
        actions=actions,
        hide_names=hide_names,
        show_states=show_states,
        label=label,
    )
