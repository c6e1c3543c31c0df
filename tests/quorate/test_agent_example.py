"""The answer of the agent example goes on when its node is killed: on real processes, and in Chromium."""

import json
import os
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

from tests.jepsen_like.report.test_browser import BROWSER

from .test_cluster_examples import Programs

pytestmark = pytest.mark.long

ANSWER = (
    "You asked: Can you plan my trip? I look for a flight first. [search-flights: done] There is one on Friday, so I take it. "
    "[book-a-flight: was done before] You also need a bed. [book-a-hotel: done] That is all. Have a good trip! "
)


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Programs]:
    with ExitStack() as stack:
        programs = Programs(stack, tmp_path, "agent.py", [*"abc"], "--seconds", "1.5")
        programs.serving()
        yield programs


def url(agent: Programs, letter: str, path: str) -> str:
    return f"http://127.0.0.1:{agent.port + 100 + 'abc'.index(letter)}{path}"


def owner_of_the_session(agent: Programs) -> str:
    """Begins a turn, and closes it."""
    with open_stream(url(agent, "a", "/trip/first?question=Hello")):
        return agent.next("answering")[0]


def open_stream(address: str):
    return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(address, timeout=60)


@pytest.mark.nightly
def test_one_response_goes_on_when_the_owner_is_killed(agent: Programs) -> None:
    other = min({*"abc"} - {owner_of_the_session(agent)})
    with open_stream(url(agent, other, "/trip/second?question=Can+you+plan+my+trip%3F")) as response:
        owner, _ = agent.next("calling: book-a-flight")
        assert owner != other
        agent.processes[owner].kill()
        *tokens, end, _ = response.read().decode().split("\n\n")
    assert "".join(json.loads(token.removeprefix("data: ")) for token in tokens) == ANSWER
    assert end.startswith("event: done")


@pytest.mark.nightly
@pytest.mark.skipif(BROWSER is None, reason="Chromium is not installed")
def test_the_page_goes_on_when_its_own_server_is_killed(agent: Programs) -> None:
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=BROWSER, args=["--no-proxy-server"]).new_page()
        page.goto(url(agent, owner_of_the_session(agent), "/trip"))
        page.get_by_role("button").click()
        agent.processes[agent.next("calling: book-a-flight")[0]].kill()
        expect(page.get_by_role("status")).to_have_text("done", timeout=60_000)
        assert page.locator("#answer").text_content() == ANSWER
        if folder := os.environ.get("SCREENSHOTS"):
            page.screenshot(path=Path(folder, "agent.png"))
