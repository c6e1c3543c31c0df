"""`quorate ui` in Chromium, beside three real processes. With `SCREENSHOTS=docs/images`, it makes the pictures of the manual."""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.async_api import Page, async_playwright, expect

from quorate.dashboard.playground import COUNTERS, keep_busy, playground
from quorate.dashboard.query import VIEWS
from quorate.demo.workload import Demo
from quorate.jepsen_like.real.cluster import RealCluster
from tests.jepsen_like.report.test_browser import BROWSER

SCREENSHOTS = os.environ.get("SCREENSHOTS")
WAIT_MS = 60_000

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(300),
    pytest.mark.skipif(BROWSER is None, reason="Chromium is not installed"),
]
expect.set_options(timeout=WAIT_MS)


@dataclass
class Scene:
    cluster: RealCluster
    leader: str
    command: asyncio.subprocess.Process
    link: str
    page: Page
    errors: list[str]

    async def says(self, text: str) -> None:
        await expect(self.page.locator("#status p")).to_contain_text(text)

    async def view(self, view: str) -> None:
        await self.page.keyboard.press(str(list(VIEWS).index(view) + 1))
        await expect(self.page.locator(f"#view-{view}")).to_be_visible()

    async def picture(self, name: str) -> None:
        if SCREENSHOTS:
            await self.page.wait_for_timeout(5000)  # for the charts
            await self.page.screenshot(path=Path(SCREENSHOTS, f"{name}.png"))


async def next_link(command: asyncio.subprocess.Process) -> str:
    assert command.stdout is not None
    await command.stdout.readuntil(b"http://")
    return "http://" + (await command.stdout.readline()).decode().strip()


@asynccontextmanager
async def scene(*options: str) -> AsyncIterator[Scene]:
    """The command knows only the leader."""
    async with playground() as cluster, async_playwright() as playwright:
        assert await cluster.until(cluster.leader, 60)
        leader = str(cluster.leader())
        command = await asyncio.create_subprocess_exec(
            *(
                sys.executable,
                "-W",
                "error",
                "-m",
                "quorate",
                "ui",
                "--node",
                cluster.context.full(leader),
                "--port",
                "0",
                *options,
            ),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=os.environ | {"QUORATE_COOKIE": cluster.cookie},
        )
        try:
            link = await next_link(command)
            browser = await playwright.chromium.launch(executable_path=BROWSER)
            page = await browser.new_page(viewport={"width": 1200, "height": 680})
            page.set_default_timeout(WAIT_MS)
            errors: list[str] = []
            page.on("console", lambda message: errors.append(message.text))
            page.on("pageerror", lambda error: errors.append(str(error)))
            await page.goto(link)
            found = Scene(cluster, leader, command, link, page, errors)
            await found.says(f"3 of 3 voters; {COUNTERS} singletons, all owned")
            yield found
            assert errors == []
            command.terminate()  # with a tab that is still open
            assert ((await command.communicate())[1], command.returncode) == (b"", 0)
        finally:
            if command.returncode is None:
                command.kill()
                await command.communicate()


def test_the_page_follows_a_killed_leader_and_a_cut_off_node_without_an_error() -> None:
    async def main() -> None:
        async with scene() as one:
            page, name = one.page, one.leader
            other = next(node for node in one.cluster.machines if node != name)
            busy = asyncio.create_task(keep_busy(one.cluster, print, restart_s=1000))
            await one.cluster.machines[name].kill()
            await one.says(f"2 of 3 voters; {COUNTERS} singletons, all owned; {name} lost")
            await one.view("now")
            await expect(page.locator(".events")).to_contain_text(f"moved from {name} to")
            await one.picture("now")
            await one.view("singletons")
            await page.keyboard.press("j")
            await page.keyboard.press("Enter")
            await expect(page.locator("aside")).to_contain_text(f"the session of {name} ended")
            await expect(page.locator("[data-action]")).to_have_count(0)
            await one.picture("singletons")
            await one.view("drain")
            await page.select_option("select", one.cluster.context.full(other))
            await expect(page.locator(".verdict")).to_contain_text("Do not drain")

            await one.cluster.machines[name].start()
            await one.says("3 of 3 voters")
            await one.view("nodes")
            await page.click("#theme")
            await one.cluster.isolate(other)
            await one.says(f"{other} lost")
            await expect(page.locator(".grid .mark.critical")).to_have_count(4)  # two links, from both ends
            await one.picture("nodes")
            await one.cluster.heal()
            await one.says(f"3 of 3 voters; {COUNTERS} singletons, all owned")

            await page.set_viewport_size({"width": 360, "height": 700})
            for view in VIEWS:
                await one.view(view)
                assert await page.evaluate("document.documentElement.scrollWidth") <= 360, view
            busy.cancel()

    asyncio.run(main())


def test_the_page_reconnects_filters_acts_and_refuses_a_used_link() -> None:
    async def main() -> None:
        async with scene("--actions") as one:
            page, name = one.page, "<img src=x>/ü"
            one.command.send_signal(signal.SIGSTOP)
            await one.says("The connection to the server is lost")
            one.command.send_signal(signal.SIGCONT)
            await one.cluster.context.on(one.leader, Demo.read, [name])
            await one.says(f"{COUNTERS + 1} singletons, all owned")

            await one.view("singletons")
            await page.keyboard.press("/")
            await page.keyboard.type("<img")
            await expect(page.locator("tbody td.name")).to_have_text([name])
            await page.click("tbody td:nth-child(2)")
            await page.click("aside button:text('Pause')")
            await page.fill("[name=why]", "a test")
            await expect(page.locator("dialog .danger")).to_be_disabled()
            await page.fill("[name=confirmed]", name)
            await page.keyboard.press("Enter")
            await one.says("1 paused")
            await expect(page.locator("dialog")).to_contain_text("done")
            assert any("asks to pause" in machine.log() for machine in one.cluster.machines.values())

            await page.reload()  # the session and the place are kept
            await expect(page.locator("aside .badge")).to_have_text("paused")
            await one.view("processes")
            await page.click("tbody td.name >> nth=0")
            await expect(page.locator("aside")).to_contain_text("Supervision")

            assert page.context.browser is not None
            stranger = await page.context.browser.new_page()
            await stranger.goto(one.link)
            await expect(stranger.locator("#status")).to_contain_text("Open the last link")

            # Another command on the same port would give this browser another session. An old tab must not use that.
            await page.evaluate("localStorage.setItem('quorate-session', 'of another command')")
            await one.view("now")
            await page.goto(await next_link(one.command))  # a new link in a tab that shows something
            await one.view("ring")

    asyncio.run(main())
