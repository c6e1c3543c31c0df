"""The page under a user's hands, in Chromium. With `SCREENSHOTS=docs/images`, this makes the picture of the manual."""

import os
import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect, sync_playwright

from quorate.jepsen_like.kept import parse_kept
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.report import render
from quorate.jepsen_like.runs.campaign import quiet, run_one
from quorate.jepsen_like.runs.results import Keep
from tests.jepsen_like.testing.test_stories import failed_trial, trial_with_repeats
from tests.planted.bugs import BUGS
from tests.planted.campaign import spec_of

from .synthetic import synthetic_run
from .test_browser import BROWSER

SCREENSHOTS = os.environ.get("SCREENSHOTS")
WAIT_MS = 60_000

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(300),
    pytest.mark.skipif(BROWSER is None, reason="Chromium is not installed"),
]
expect.set_options(timeout=WAIT_MS)

Open = Callable[..., Page]


@pytest.fixture
def opened(tmp_path: Path) -> Iterator[Open]:
    """Opens the report of a record. The test fails if the page writes to the console, raises, or loads anything."""
    problems: list[str] = []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=BROWSER)

        def open_(record: RunRecord, width: int = 1200, **options: Any) -> Page:
            file = tmp_path / "report.html"
            file.write_text(render(record), encoding="utf-8")
            page = browser.new_page(viewport={"width": width, "height": 1300}, **options)
            page.set_default_timeout(WAIT_MS)
            page.on("console", lambda message: problems.append(message.text))
            page.on("pageerror", lambda error: problems.append(str(error)))
            page.on("request", lambda request: problems.extend({request.url} - {file.as_uri()}))
            page.goto(file.as_uri())
            expect(page.locator("html")).to_have_attribute("data-report", "ready")
            return page

        yield open_
        browser.close()
    assert problems == []


def after(page: Page, action: Callable[[], object]) -> tuple[float, float, int]:
    """Act, wait until the view has changed, and return its times and its number of operations."""
    line = page.locator("#visible")
    before = line.inner_text()
    action()
    expect(line).not_to_have_text(before)
    found = re.match(r"In view: (\S+) s to (\S+) s, ([\d,]+) op", line.inner_text())
    assert found is not None
    return float(found[1]), float(found[2]), int(found[3].replace(",", ""))


@pytest.fixture(scope="module")
def with_stories() -> RunRecord:
    """It is made before the browser's event loop runs."""
    return failed_trial().record


@pytest.mark.nightly
@pytest.mark.parametrize("width", [390, 1200])
def test_the_stories_of_a_failed_test_are_searched_by_message(
    with_stories: RunRecord, opened: Open, width: int
) -> None:
    page = opened(with_stories, width)
    expect(page.locator(".story").first).to_contain_text("Purse 'ada'")
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    if folder := os.environ.get("ALL_SCREENSHOTS"):
        page.screenshot(path=f"{folder}/report-stories-{width}.png", full_page=True)
    page.fill("#seek", "<b>frozen")
    expect(page.locator(".story[open]").first.locator("tr.first:visible")).to_have_text(
        [re.compile("call pay")]
    )
    expect(page.locator(".story td b")).to_have_count(0)
    page.fill("#seek", "")
    expect(page.locator(".story[open] b")).to_have_text(["Purse 'ada'", "Purse 'eve'"])
    page.check("#eventful")
    expect(page.locator(".story tr.first:visible")).to_have_count(2)


@pytest.fixture(scope="module")
def with_repeats() -> RunRecord:
    return trial_with_repeats().record


def test_a_repeat_does_not_look_like_a_second_run(with_repeats: RunRecord, opened: Open) -> None:
    page = opened(with_repeats)
    repeats = page.locator(".story tr:visible", has_text="from the outbox").filter(has_text="a repeat")
    expect(repeats.first.locator(".words")).to_have_css("font-style", "italic")
    if folder := os.environ.get("ALL_SCREENSHOTS"):
        page.locator("#stories").screenshot(path=f"{folder}/report-repeats.png")


@pytest.mark.nightly
def test_keys_and_the_pointer_zoom_and_filters_narrow(opened: Open) -> None:
    record = replace(synthetic_run(2000), logs={"n1": "elected\nlost a peer\n", "n2": "started\n"})
    page = opened(record)
    press = page.keyboard.press
    from_s, to_s, _ = after(page, lambda: press("+"))
    assert 10 < from_s < to_s < 50
    assert after(page, lambda: press("ArrowRight"))[0] > from_s
    assert after(page, lambda: press("0"))[2] == len(record.history.pairs())

    press("/")
    assert after(page, lambda: page.keyboard.insert_text("f:register"))[2] == len(
        record.history.pairs("register")
    )
    kept = [pair for pair in record.history.pairs("register") if pair.outcome != "fail"]
    assert after(page, page.get_by_role("button", name=re.compile("^fail")).click)[2] == len(kept)

    latency = page.get_by_role("img", name="Latency")

    def drag() -> None:
        latency.drag_to(latency, source_position={"x": 400, "y": 50}, target_position={"x": 500, "y": 50})

    from_s, to_s, _ = after(page, drag)
    assert 4 < to_s - from_s < 8

    page.fill("#grep", "PEER")
    expect(page.locator(".log[open] pre")).to_have_text(["lost a peer"])


@pytest.fixture
def record() -> RunRecord:
    """A run that finds a planted bug. It must be made before Playwright starts its event loop."""
    bug = BUGS["acknowledged-before-replication"]
    with quiet(), bug.plant():
        results = (run_one(spec_of(bug, seed), keep=Keep(pages="failing")) for seed in range(1, 30))
        result = next(result for result in results if result.summary.windows)
    found = parse_kept(result.history)
    assert found is not None
    return found


@pytest.mark.nightly
def test_a_planted_bug_is_shown_with_its_window_its_orders_and_its_messages(
    record: RunRecord, opened: Open
) -> None:
    window = record.windows[0]
    page = opened(record)
    expect(page.locator("header .reason")).to_contain_text(window.why)
    first = page.locator(".window").first
    expect(first.locator(".orders li")).to_have_count(len(window.candidates))
    expect(first.locator(".diagram .message.culprit")).to_contain_text(f"#{window.culprit} ")
    expect(first.locator(".lifeline.node text")).to_have_text(list(record.nodes))
    assert first.locator(".traffic").count() > 0
    if SCREENSHOTS:
        page.screenshot(path=Path(SCREENSHOTS, "report.png"))

    for action in (first.get_by_text("Show in the timeline").click, lambda: page.keyboard.press("w")):
        from_s, to_s, _ = after(page, action)
        assert 0 < from_s < record.history[window.culprit].time_s < to_s
        expect(page.locator("#selected")).to_contain_text(window.why)
        expect(page.locator("#selected")).to_be_in_viewport()
        after(page, lambda: page.keyboard.press("0"))


def test_a_narrow_dark_page_fits_its_screen(opened: Open) -> None:
    page = opened(synthetic_run(300), 390, color_scheme="dark")
    assert page.evaluate("document.documentElement.scrollWidth") == 390
    expect(page.locator("body")).to_have_css("background-color", "rgb(14, 17, 22)")


@pytest.mark.nightly
def test_a_hundred_thousand_operations_can_be_zoomed(opened: Open) -> None:
    record = synthetic_run(85_000, time_s=300.0, clients=40)
    total = len(record.history.pairs())
    assert total >= 100_000
    page = opened(record)
    assert page.locator("*").count() < 3000, "operations are drawn on canvases, not as elements"
    assert 0 < after(page, lambda: page.keyboard.press("+"))[2] < total
