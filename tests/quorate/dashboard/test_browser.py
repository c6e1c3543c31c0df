"""`quorate ui` in Chromium, beside three real processes. With `SCREENSHOTS=docs/images`, it makes the pictures of the manual.

With `ALL_SCREENSHOTS=FOLDER`, it also pictures each view, light and dark, wide and narrow.
"""

import asyncio
import os
import re
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path

import pytest
from playwright.async_api import Page, ViewportSize, async_playwright, expect

from quorate import CalleeExited, Name, Node, RemoteError, only_one
from quorate.consensus import Timing
from quorate.dashboard.playground import COUNTERS, keep_busy, playground
from quorate.dashboard.query import KEYS, VIEWS
from quorate.dashboard.shop import CARTS, COURIERS, Shop
from quorate.demo.workload import Demo
from quorate.jepsen_like.nemesis import topology
from quorate.jepsen_like.real.cluster import RealCluster
from quorate.jepsen_like.real.networks.backend import Shape
from tests import servers
from tests.jepsen_like.report.test_browser import BROWSER
from tests.quorate.node_in_thread import free_port

from .test_parked import Views
from .test_registered import Room
from .test_troubles import Order, Stock

SCREENSHOTS = os.environ.get("SCREENSHOTS")
ALL_SCREENSHOTS = os.environ.get("ALL_SCREENSHOTS")
WAIT_MS = 60_000
JOBS = 3
ENTITIES = CARTS + COURIERS
VIEWPORT: ViewportSize = {"width": 1200, "height": 680}

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(300),
    pytest.mark.skipif(BROWSER is None, reason="Chromium is not installed"),
]
expect.set_options(timeout=WAIT_MS)


@dataclass
class Tab:
    page: Page

    async def says(self, *parts: str) -> None:
        """Wait until the sentence at the top has these parts, in this order."""
        await expect(self.page.locator("#status p")).to_contain_text(
            re.compile(".*".join(map(re.escape, parts)))
        )

    async def act(self, button: str, confirmed: str, result: str = "done") -> None:
        page = self.page
        await page.click(f"aside button:text('{button}')")
        await page.fill("[name=why]", "a test")
        await expect(page.locator("dialog .danger")).to_be_disabled()
        await page.fill("[name=confirmed]", confirmed)
        await page.keyboard.press("Enter")
        await expect(page.locator("dialog [role=alert]")).to_contain_text(result)
        await page.click("dialog button:text('Close')")

    async def search(self, text: str) -> None:
        await self.page.fill("[name=filter]", text)
        await self.page.keyboard.press("Enter")

    async def fits(self, name: str) -> None:
        """Check that the page needs no scrolling sideways, whether it is wide or narrow."""
        for width in (360, 1366):
            await self.page.set_viewport_size({"width": width, "height": 768})
            await self.page.wait_for_function(
                "width => document.documentElement.scrollWidth <= width", arg=width
            )
            for scheme in ("dark", "light") if ALL_SCREENSHOTS else ():
                await self.page.emulate_media(color_scheme=scheme)
                await self.page.screenshot(
                    path=f"{ALL_SCREENSHOTS}/{name}-{width}-{scheme}.png", full_page=True
                )
        assert await self.page.locator(".scroll").evaluate_all(
            "all => all.every(one => one.scrollWidth <= one.clientWidth)"
        ), name
        await self.page.set_viewport_size(VIEWPORT)

    async def view(self, view: str) -> None:
        await self.page.keyboard.press(KEYS[view])
        await expect(self.page.locator(f"#view-{view}")).to_be_visible()

    async def picture(self, name: str) -> None:
        if SCREENSHOTS:
            await self.page.wait_for_timeout(5000)  # for the charts
            await self.page.evaluate("window.scrollTo(0, 0)")
            await self.page.screenshot(path=Path(SCREENSHOTS, f"{name}.png"))


@dataclass
class Scene(Tab):
    cluster: RealCluster
    leader: str
    command: asyncio.subprocess.Process
    link: str


async def next_link(command: asyncio.subprocess.Process) -> str:
    assert command.stdout is not None
    await command.stdout.readuntil(b"http://")
    return "http://" + (await command.stdout.readline()).decode().strip()


@asynccontextmanager
async def scene(*options: str, store: str = "raft") -> AsyncIterator[Scene]:
    """The command knows only the leader, or only the database."""
    async with playground(store) as cluster, async_playwright() as playwright:
        assert await cluster.until(cluster.leader, 60)
        leader = str(cluster.leader())
        where = (
            ("--node", cluster.context.full(leader))
            if store == "raft"
            else ("--store", cluster.store.address(leader))
        )
        command = await asyncio.create_subprocess_exec(
            *(sys.executable, "-W", "error", "-m", "quorate", "ui", *where, "--port", "0", *options),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=os.environ | {"QUORATE_COOKIE": cluster.cookie},
        )
        try:
            link = await next_link(command)
            browser = await playwright.chromium.launch(executable_path=BROWSER)
            page = await browser.new_page(viewport=VIEWPORT)
            page.set_default_timeout(WAIT_MS)
            errors: list[str] = []
            page.on("console", lambda message: errors.append(message.text))
            page.on("pageerror", lambda error: errors.append(str(error)))
            await page.goto(link)
            found = Scene(page, cluster, leader, command, link)
            await found.says(
                f"{COUNTERS + JOBS} singletons and {ENTITIES} entities in", f"all owned; {JOBS} jobs"
            )
            yield found
            assert errors == []
            command.terminate()  # with a tab that is still open
            assert ((await command.communicate())[1], command.returncode) == (b"", 0)
        finally:
            if command.returncode is None:
                command.kill()
                await command.communicate()


@pytest.mark.nightly
def test_the_page_follows_a_killed_leader_and_a_cut_off_node_without_an_error() -> None:
    async def main() -> None:
        async with scene() as one:
            page, name = one.page, one.leader
            other = next(node for node in one.cluster.machines if node != name)
            busy = asyncio.create_task(keep_busy(one.cluster, print, restart_s=1000))
            await one.cluster.machines[name].kill()
            await one.says("2 of 3 voters", "all owned", f"{name} lost")
            await one.view("now")
            await expect(page.locator(".events")).to_contain_text(f"moved from {name} to")
            await one.picture("now")
            await one.view("singletons")
            await page.keyboard.press("j")
            await page.keyboard.press("Enter")
            await expect(page.locator("aside")).to_contain_text(f"the session of {name} ended")
            await expect(page.locator("[data-action]")).to_have_count(0)
            await expect(page.locator(".story")).to_contain_text("runs with the fence")
            await one.fits("singleton")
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
            await one.says("3 of 3 voters", "all owned")

            await page.evaluate("delete document.documentElement.dataset.theme")
            for view in VIEWS:
                await one.view(view)
                await one.fits(view)
            busy.cancel()

    asyncio.run(main())


@pytest.mark.nightly
def test_the_page_shows_a_relayed_link_and_a_node_that_only_reaches_postgresql() -> None:
    async def main() -> None:
        async with scene(store="postgresql") as one:
            first, second, third = one.cluster.machines
            busy = asyncio.create_task(keep_busy(one.cluster, print, restart_s=1000))
            await one.view("nodes")
            await one.cluster.cut(first, second)
            await one.says(f"{first} and {second} are linked only through {third}")
            await expect(one.page.locator(".grid tbody .mark.warning")).to_have_text(["↷"] * 2)
            await one.fits("relayed")
            links = topology.all_of(first, (first, second, third))
            await one.cluster.network.shape(dict.fromkeys(links, Shape(cut=True)))
            await one.says(f"no other node reaches {first}")
            await expect(one.page.locator(".badge", has_text="isolated")).to_have_count(1)
            await one.says("all owned")
            await one.fits("isolated")
            await one.cluster.heal()
            await expect(one.page.locator(".badge")).to_have_text(["up"] * 3)
            busy.cancel()

    servers.program("postgres")
    asyncio.run(main())


def test_the_page_reconnects_filters_acts_and_refuses_a_used_link() -> None:
    async def main() -> None:
        async with scene("--actions") as one:
            page, name = one.page, "<img src=x>/ü"
            one.command.send_signal(signal.SIGSTOP)
            await one.says("The connection to the server is lost")
            one.command.send_signal(signal.SIGCONT)
            await one.cluster.context.on(one.leader, Demo.read, [name])
            await one.says(f"{COUNTERS + JOBS + 1} singletons", "all owned")

            await one.view("singletons")
            await page.keyboard.press("/")
            await page.keyboard.type("<img")
            await expect(page.locator("tbody td.name")).to_have_text([name])
            await page.click("tbody td:nth-child(2)")
            await one.act("Pause", name)
            await one.says("1 singleton paused")
            assert any("asks to pause" in machine.log() for machine in one.cluster.machines.values())

            await page.reload()  # the session and the place are kept
            await expect(page.locator("aside .badge")).to_have_text("paused")
            await page.goto(page.url.partition("#")[0] + "#entities?filter=user-7")
            await page.click("#view-entities td.name")
            await expect(page.locator("aside")).to_contain_text("Hidden, because it may hold private data")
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


@pytest.mark.nightly
@pytest.mark.parametrize(
    "store", ["postgresql", *(pytest.param(store, marks=pytest.mark.nightly) for store in ("raft", "sqlite"))]
)
def test_jobs_are_steered_and_entities_are_found_shown_and_deleted(store: str) -> None:
    async def jobs(one: Scene) -> None:
        page, name = one.page, "invoices/send"
        await one.view("jobs")
        await expect(page.locator("tbody tr", has_text="prices/fetch")).to_contain_text("ok")
        await page.click(f"td.name >> text={name}")
        await one.act("Run now", name)
        await one.says(f"{JOBS} jobs, 1 failed ({name})")
        await expect(page.locator("#status")).not_to_have_class("ok")
        await expect(page.locator("aside pre")).to_contain_text("the mail server does not answer")
        await one.fits(f"job-{store}")
        if store == "raft":
            await one.picture("jobs")
        for button, state in (("Pause", "paused"), ("Resume", "failed"), ("Reset", "scheduled")):
            await one.act(button, name)
            await expect(page.locator("aside .badge")).to_have_text(state)

    async def entities(one: Scene) -> None:
        page, key = one.page, "<img src=x>/ü"
        await one.view("entities")
        await expect(page.locator("tbody tr")).to_have_count(25)
        first = await page.locator("td.name").first.inner_text()
        await page.click(".pager >> text=Next")
        await expect(page.locator("td.name").first).not_to_have_text(first)
        await page.click(".classes >> text=Courier")
        await expect(page.locator("tbody tr")).to_have_count(COURIERS)

        await one.cluster.context.on(one.leader, Shop.fill_cart, key, "</pre><b>Zoë</b>", {})
        await one.view("singletons")
        await one.search("<img")
        await expect(page.locator("td.name")).to_have_text([key])
        await page.click("td.name")
        await expect(page.locator("aside pre")).to_contain_text('"customer": "</pre><b>Zoë</b>"')
        await expect(page.locator("main img, main b")).to_have_count(0)
        await one.says(f"{ENTITIES + 1} entities")
        await one.act("Delete", key, "is deleted")
        await expect(page.locator("aside")).to_contain_text("There is no such entity")
        await one.says(f"{ENTITIES} entities")

        await one.search("user-1")
        await expect(page.locator("td.name")).to_have_count(11)
        await page.click("td.name >> nth=0")
        await expect(page.locator("aside")).to_contain_text(
            re.compile("user-1.*Fence.*expire.*Customer 1", re.DOTALL)
        )
        await one.fits(f"entity-{store}")
        if store == "raft":
            await one.picture("entities")

    async def main() -> None:
        async with scene("--actions", "--show-states", store=store) as one:
            await jobs(one)
            await entities(one)
            for view in VIEWS if store != "raft" else ():
                await one.view(view)
                await one.fits(f"{view}-{store}")

    if store == "postgresql":
        servers.program("postgres")
    asyncio.run(main())


@pytest.mark.nightly
@pytest.mark.parametrize("states", [False, True])
def test_what_keeps_failing_is_listed_and_leads_to_the_story_of_its_object(
    tmp_path: Path, states: bool
) -> None:
    started = asyncio.Event()

    @only_one("mail/poller")
    async def orphan(own: object) -> None:
        started.set()
        await asyncio.Event().wait()

    async def main() -> None:
        async with AsyncExitStack() as stack, async_playwright() as playwright:
            url, timing = f"sqlite://{tmp_path}/quorate.db", Timing(session_ttl_s=60.0, request_s=30.0)
            async with Node("old@127.0.0.1", store=url, timing=timing, exports=[orphan]):
                await started.wait()
            name = f"shop@127.0.0.1:{await free_port()}"
            node = await stack.enter_async_context(
                Node(name, store=url, timing=timing, exports=[Order, Stock])
            )
            await node.ready()
            order = node.entity(Order, "<i>ada").within(60)
            await order.call(Order.reserve, "tea")
            await order.call(Order.remind, "secret")
            command = await asyncio.create_subprocess_exec(
                *(
                    sys.executable,
                    "-m",
                    "quorate",
                    "ui",
                    "--store",
                    url,
                    "--port",
                    "0",
                    *["--show-states"] * states,
                ),
                stdout=asyncio.subprocess.PIPE,
            )
            stack.push_async_callback(command.communicate)
            stack.callback(command.kill)
            page = await (await playwright.chromium.launch(executable_path=BROWSER)).new_page(
                viewport=VIEWPORT
            )
            errors: list[str] = []
            page.on("pageerror", lambda error: errors.append(str(error)))
            await page.goto(await next_link(command))
            one, listed = Tab(page), page.locator(".troubles li")
            await expect(listed).to_have_count(4)
            await expect(page.locator("#status")).to_have_class("warning")
            await expect(listed.filter(has_text="the outbox of Order")).to_contain_text(
                "Fix the receiver's method"
            )
            await expect(listed.filter(has_text="no node can run")).to_contain_text("quorate remove")
            assert ("secret" in await page.inner_text("main")) == states
            await one.fits(f"troubles-{'states' if states else 'plain'}")

            await listed.filter(has_text="the reminder").locator("a").click()
            await expect(page.locator(".story")).to_contain_text("runs with the fence")
            await order.call(Order.note, "<b>secret")
            await order.call(Order.ask, "tea")
            with pytest.raises(RemoteError):
                await order.call(Order.mail, "secret")
            await expect(page.locator(".story")).to_contain_text(
                re.compile("call note.*saves notes.*saved in.*calls left.*raises OSError", re.DOTALL)
            )
            assert ("secret" in await page.inner_text("main")) == states
            await expect(page.locator(".story code *")).to_have_count(0)
            await one.fits(f"story-{'states' if states else 'plain'}")
            assert errors == []

    asyncio.run(main())


class Album(Views, name="Album"):
    size = 0

    def take_over(self, state):
        self.count = 0

    def hand_over(self):
        return bytes(self.size)

    def outgrow_the_store(self):
        self.size = 2_000_000


@pytest.mark.nightly
def test_the_page_shows_parked_and_dropped_states(tmp_path: Path) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack, async_playwright() as playwright:
            url, timing = f"sqlite://{tmp_path}/quorate.db", Timing(session_ttl_s=60.0, request_s=30.0)
            node = await stack.enter_async_context(
                Node("shop@127.0.0.1", store=url, timing=timing, exports=[Album])
            )
            await node.ready()
            command = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "quorate", "ui", "--store", url, "--port", "0"),
                stdout=asyncio.subprocess.PIPE,
            )
            stack.push_async_callback(command.communicate)
            stack.callback(command.kill)
            browser = await playwright.chromium.launch(executable_path=BROWSER)
            page = await browser.new_page(viewport=VIEWPORT)
            await page.goto(await next_link(command))
            one, card = Tab(page), page.locator(".parked")
            refs = {"ada": node.entity(Album, "ada"), "home": await node.singleton(Name(Album, "home"))}
            for name, ref in refs.items():
                await one.view("now")
                await ref.call(Album.add)
                with pytest.raises(CalleeExited):
                    await ref.call(Album.leave)
                await page.locator(".troubles a", has_text=name).click()
                await expect(card).to_contain_text("a state was dropped on shop")
            await refs["home"].call(Album.outgrow_the_store)
            await node.singletons.pause("home")
            await expect(card).to_contain_text(re.compile(r"since \d.*is parked.*waits for an owner"))
            await one.fits("parked-home")
            await node.singletons.resume("home")
            await expect(card).to_contain_text(re.compile("a state was taken over on shop"))
            await one.view("now")
            await expect(page.locator("main")).to_contain_text("was taken over on shop")
            await one.fits("parked-events")

    asyncio.run(main())


@pytest.mark.nightly
def test_who_hears_whom_fits_with_eight_nodes_that_have_long_names(tmp_path: Path) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack, async_playwright() as playwright:
            url, timing = f"sqlite://{tmp_path}/quorate.db", Timing(session_ttl_s=60.0, request_s=30.0)
            for app in ["payments-worker"] * 4 + ["storefront-web"] * 4:
                node = await stack.enter_async_context(Node(f"{app}@127.0.0.1", store=url, timing=timing))
                await node.ready()
            command = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "quorate", "ui", "--store", url, "--port", "0"),
                stdout=asyncio.subprocess.PIPE,
            )
            stack.push_async_callback(command.communicate)
            stack.callback(command.kill)
            browser = await playwright.chromium.launch(executable_path=BROWSER)
            page = await browser.new_page(viewport=VIEWPORT)
            await page.goto(await next_link(command))
            one = Tab(page)
            await one.says("8 nodes on sqlite")
            await one.view("nodes")
            await expect(page.locator(".grid tbody .node")).to_have_text([re.compile(r"^[a-z-]+:\d+$")] * 8)
            await expect(page.locator(".badge")).to_have_text(["up"] * 8)
            await expect(page.locator("td.host")).to_have_text([socket.gethostname()] * 8)
            await expect(page.locator("td.host + td")).to_have_text([str(os.getpid())] * 8)
            await one.fits("eight-nodes")

    asyncio.run(main())


@pytest.mark.nightly
def test_a_name_is_found_and_a_lock_shows_its_holder_and_its_waiter(tmp_path: Path) -> None:
    async def hold(node: Node) -> None:
        async with node.registry.lock("settlement", metadata="<b>May</b>"):
            await asyncio.Event().wait()

    async def main() -> None:
        async with AsyncExitStack() as stack, async_playwright() as playwright:
            url, timing = f"sqlite://{tmp_path}/quorate.db", Timing(session_ttl_s=60.0, request_s=30.0)
            node = await stack.enter_async_context(
                Node("a@127.0.0.1", store=url, timing=timing, topology="none")
            )
            await node.ready()
            room = await node.start(Room)
            await node.registry.register_many((f"room/{number}", room) for number in range(100))
            for _ in range(2):
                stack.callback(asyncio.create_task(hold(node)).cancel)
            command = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "quorate", "ui", "--store", url, "--port", "0", "--show-states"),
                stdout=asyncio.subprocess.PIPE,
            )
            stack.push_async_callback(command.communicate)
            stack.callback(command.kill)
            browser = await playwright.chromium.launch(executable_path=BROWSER)
            page = await browser.new_page(viewport=VIEWPORT)
            await page.goto(await next_link(command))
            one = Tab(page)
            await one.says("1 node on sqlite")
            await one.view("names")
            await page.click("td.name a:text('settlement')")
            await expect(page.locator("aside dl")).to_contain_text(f"Process id{os.getpid()}")
            await expect(page.locator("aside td.host")).to_have_text([socket.gethostname()])
            await expect(page.locator("aside")).to_contain_text("<b>May</b>")
            await one.fits("lock")
            await one.search("m/77")
            await expect(page.locator("td.name")).to_have_text(["room/77"])
            short = node.name.partition("@")[0]
            await expect(page.locator("tr:has(td.name) .node")).to_have_text([short])
            counts = page.locator("section:has(h2:text('By node'))")
            await expect(counts.locator("td")).to_have_text([short, *"\N{EN DASH}" * 5])  # it has no port
            await expect(counts).to_contain_text("the node does not answer")
            async with Node("b@127.0.0.1", store=url, timing=timing) as other:
                await other.ready()
                await other.registry.register("hall", await other.start(Room))
                await expect(counts.locator(f"tr:has([title='{other.name}']) td.num")).to_have_text(
                    [*"10000"]
                )
                await one.fits("names-by-node")

    asyncio.run(main())


def test_the_page_escapes_control_characters_and_changes_of_direction() -> None:
    source = files("quorate.dashboard").joinpath("static/dom.js").read_text().replace("export ", "")

    async def main() -> None:
        async with async_playwright() as playwright:
            page = await (await playwright.chromium.launch(executable_path=BROWSER)).new_page()
            script = f"text => {{ {source}; const p = h('p', {{title: text}}, text); return [p.title, p.textContent] }}"
            assert await page.evaluate(script, "é\x1b\u202e\n") == ["é\\u001b\\u202e\n"] * 2

    asyncio.run(main())
