"""Who may see the page, and who may click."""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import httpx
import pytest
from fastapi import FastAPI, Request
from starlette.authentication import AuthCredentials, AuthenticationBackend, SimpleUser, UnauthenticatedUser
from starlette.middleware.authentication import AuthenticationMiddleware

import quorate
import quorate.asgi
from quorate.core import RealEntropy
from quorate.dashboard.access import SESSION_HEADER, Tokens
from quorate.dashboard.web import STATIC, Page
from tests.quorate.node_in_thread import COOKIE

OWN = {"origin": "http://localhost"}


def client_of(app: Any, host: str = "localhost") -> httpx.AsyncClient:
    return httpx.AsyncClient(
        transport=httpx.ASGITransport(app), base_url=f"http://{host}", follow_redirects=True
    )


def run(test: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    return lambda: asyncio.run(test())


@asynccontextmanager
async def mounted(**options: Any) -> AsyncIterator[tuple[quorate.Node, httpx.AsyncClient]]:
    """The page in a FastAPI application, with the node of its lifespan."""
    app = FastAPI()
    page: Any = quorate.asgi.dashboard(**options)
    app.mount("/ops", page)
    async with quorate.Node("a@127.0.0.1", cookie=COOKIE, store="memory", exports=[Diary]) as node:
        await node.ready()

        async def served(scope: Any, receive: Any, send: Any) -> None:
            await app(scope | {"state": {"node": node}}, receive, send)

        try:
            async with client_of(served) as client:
                yield node, client
        finally:
            if page._opened is not None:
                await page._opened[0].aclose()


def logged_in(request: Request) -> str | None:
    return request.headers.get("x-user")


@run
async def test_a_mounted_page_shows_the_node_of_the_lifespan_and_is_read_only() -> None:
    async with mounted(user=lambda request: "ada") as (node, client):
        index = await client.get("/ops")
        assert "script-src 'self'" in index.headers["content-security-policy"] and index.url.path == "/ops/"
        assert (await client.get("/ops/view")).json()["source"] == node.name
        cordon = {"action": "cordon", "node": node.name, "confirmed": "a", "why": "test"}
        assert (await client.post("/ops/actions", json=cordon, headers=OWN)).status_code == 403
        assert not node.singletons.cordoned


@run
async def test_an_action_needs_a_user_a_post_and_the_own_origin() -> None:
    async with mounted(user=logged_in, actions=True, hosts=["admin.example.com"]) as (node, client):
        cordon, ada = (
            {"action": "cordon", "node": node.name, "confirmed": "a", "why": "test"},
            {"x-user": "ada"},
        )
        for headers, code in (
            (OWN, 401),
            (ada, 403),
            (ada | {"origin": "http://localhost:8000"}, 403),
            (ada | {"origin": "null"}, 403),
            (ada | {"origin": "http://evil.example", "host": "evil.example"}, 403),
        ):
            assert (await client.post("/ops/actions", json=cordon, headers=headers)).status_code == code
        assert (await client.get("/ops/actions", params=cordon, headers=ada | OWN)).status_code == 405
        assert not node.singletons.cordoned
        proxied = ada | {"origin": "https://admin.example.com"}
        assert (await client.post("/ops/actions", json=cordon, headers=proxied)).status_code == 200
        assert node.singletons.cordoned


@run
async def test_data_needs_a_user_a_known_host_and_no_foreign_origin() -> None:
    async with mounted(user=logged_in) as (_, client):
        for path in ("view", "events", "settings"):
            assert (await client.get(f"/ops/{path}")).status_code == 401
            for foreign in ({"host": "evil.example"}, {"host": "["}, {"origin": "http://evil.example"}):
                assert (
                    await client.get(f"/ops/{path}", headers={"x-user": "ada"} | foreign)
                ).status_code == 403


@run
async def test_invalid_requests_are_told_what_is_wrong() -> None:
    async with mounted(user=lambda request: "ada", actions=True) as (_, client):
        for query in (
            "view=x",
            "offset=x",
            "offset=-1",
            "limit=0",
            "view=singletons&order=x",
            "utc_offset_s=999999",
        ):
            assert (await client.get(f"/ops/view?{query}")).status_code == 400
        for query in (
            "view=singletons&open=zz",
            "view=singletons&open=76c1",
            "view=processes&open=²",
            "view=drain&node=x",
            "view=jobs&open=zz",
            "view=entities&open=ff00ff&after=ff00ff&kind=x&filter=(",
            "view=entities&open=446961727900ff&after=446961727900ff",
        ):
            assert (await client.get(f"/ops/view?{query}")).status_code == 200
        for body in (b"", b"[]", b'{"action": 1}', b'{"why": "\\ud800"}', b"[" * 10_000, b"{}"):
            assert (await client.post("/ops/actions", content=body, headers=OWN)).status_code == 400
        assert (await client.post("/ops/actions", content=b" " * 70_000, headers=OWN)).status_code == 413
        assert (await client.get("/ops/static/%2e%2e/web.py")).status_code == 404


def test_a_page_without_a_login_is_refused_with_a_cure_that_works() -> None:
    with pytest.raises(quorate.ConfigError, match="user=") as refusal:
        quorate.asgi.dashboard()
    cure = str(refusal.value).rpartition("user=")[2]

    class Login(AuthenticationBackend):
        async def authenticate(self, conn):
            name = conn.headers.get("x-user")
            return (
                (AuthCredentials(["operator"] if name == "ada" else []), SimpleUser(name)) if name else None
            )

    async def main() -> None:
        page = quorate.asgi.dashboard(user=eval(cure))
        async with client_of(AuthenticationMiddleware(page, Login())) as client:
            assert (await client.get("/view")).status_code == 401
            assert (await client.get("/view", headers={"x-user": "a customer"})).status_code == 401
            assert (await client.get("/settings", headers={"x-user": "ada"})).json()["user"] == "ada"
        async with client_of(page) as client:  # an application without that middleware
            assert (await client.get("/view")).status_code == 401

    asyncio.run(main())


@dataclass
class DiaryState:
    text: str = ""


class Diary(quorate.Durable[DiaryState], name="Diary"):
    def write(self, text: str) -> None:
        self.state.text = text


@pytest.mark.parametrize("options", [{}, {"show_states": True}])
def test_a_mounted_page_shows_a_state_only_if_it_is_told_to(options: dict[str, bool]) -> None:
    async def main() -> str:
        async with mounted(user=lambda request: "ada", **options) as (node, client), asyncio.timeout(60):
            await node.entity(Diary, "bob").call(Diary.write, "a secret")
            query = {"view": "entities", "open": b"Diary\0bob".hex()}
            while not (found := await client.get("/ops/view", params=query)).json()["data"]["open"]:  # noqa: ASYNC110 -- as a browser does
                await asyncio.sleep(0.05)
            return found.text

    assert ("a secret" in asyncio.run(main())) == bool(options)


@run
async def test_a_token_works_once_and_is_no_session() -> None:
    announced: list[str] = []
    tokens = Tokens(RealEntropy(), "ada", announced.append)
    first = tokens.token
    async with client_of(
        Page(lambda scope: pytest.fail("no data was asked for"), user=tokens.user, tokens=tokens)
    ) as client:
        for wrong in ("", "é", first[:-1]):
            assert (await client.post("/session", json={"token": wrong}, headers=OWN)).status_code == 401
        session = (await client.post("/session", json={"token": first}, headers=OWN)).json()["session"]
        assert (await client.post("/session", json={"token": first}, headers=OWN)).status_code == 401
        assert announced == [tokens.token]
        for given, code in ((session, 200), ("", 401), (first, 401), (tokens.token, 401)):
            assert (await client.get("/settings", headers={SESSION_HEADER: given})).status_code == code


def test_the_page_loads_nothing_from_elsewhere_and_never_parses_html() -> None:
    for file in STATIC.iterdir():
        if file.suffix in (".html", ".js", ".css") and not file.name.startswith("uplot"):
            text = file.read_text().replace("http://www.w3.org/2000/svg", "")
            assert not re.search(r"https?://|innerHTML|insertAdjacentHTML", text), file.name


@run
async def test_a_user_that_is_no_text_is_refused_because_it_may_stand_for_nobody() -> None:
    async with mounted(user=lambda request: UnauthenticatedUser()) as (_, client):
        refused = await client.get("/ops/view")
        assert refused.status_code == 400 and "must return a str" in refused.text


@run
async def test_another_site_cannot_make_the_browser_ask_for_data() -> None:
    async with mounted(user=lambda request: "ada") as (_, client):
        foreign = {"sec-fetch-site": "cross-site"}
        assert (await client.get("/ops/view", headers=foreign)).status_code == 403
        assert (await client.get("/ops/", headers=foreign)).status_code == 200  # a link in an alert


def test_hosts_are_names_and_no_urls() -> None:
    with pytest.raises(quorate.ConfigError, match="without a scheme"):
        quorate.asgi.dashboard(user=logged_in, hosts=["https://ops.example.com"])
