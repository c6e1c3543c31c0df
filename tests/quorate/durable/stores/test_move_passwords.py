"""A move of states records no password. Each node needs its own."""

import pytest

from quorate import DoesNotStart, StateUnavailable
from quorate.durable.stores.layout import NEEDS_PASSWORD
from quorate.state_stores import StateStores

from . import test_move
from .test_move import NEW, OLD, run

cluster = test_move.cluster
URLS = "QUORATE_STATES_URLS"


@pytest.mark.parametrize("urls", ["", "postgresql://app:s3cret@old/app"])
def test_a_member_without_the_password_of_the_target_refuses_the_move(cluster, monkeypatch, urls):
    monkeypatch.setenv(URLS, urls)

    @run(cluster(nodes=1))
    async def _(c):
        await c.add()
        with pytest.raises(StateUnavailable, match=f"not begun: sim@n1:9000 .*lacks the password.*{URLS}"):
            await c.begin(NEW)
        assert await c.add() == {2}
        assert not c.new.owners()


def test_a_member_without_the_password_of_the_source_refuses_the_move(cluster, monkeypatch):
    monkeypatch.delenv(URLS)

    @run(cluster(NEW, nodes=2, store="sql"))
    async def _(c):
        await c.add()
        await c.restart("n2", states=None, exports=[])
        with pytest.raises(StateUnavailable, match="password: sim@n2:9000"):
            await c.begin(OLD)
        assert not any(b"s3cret" in item.value for item in await c.node.store.range(b""))


def test_a_worker_that_starts_without_the_password_names_the_cure(cluster, monkeypatch):
    @run(cluster(nodes=1))
    async def _(c):
        await c.add()
        await c.move(NEW)
        monkeypatch.delenv(URLS)
        await c.restart()
        with pytest.raises(DoesNotStart, match=URLS):
            await c.add(1, [0])
        with pytest.raises(StateUnavailable, match=URLS):
            await c.begin("coordination")
        await c.restart(states=NEW)
        assert await c.add() == {2}


def test_a_client_needs_no_password(cluster, monkeypatch):
    @run(cluster(None, nodes=2, store="sql"))
    async def _(c):
        await c.add()
        await c.move(NEW)
        monkeypatch.delenv(URLS)
        await c.restart("n1", weight=0)
        assert c.node.health().why == ""
        assert await c.add() == {2}


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://app:s3cret@127.0.0.1/app?schema=a",
        "jdbc:postgresql://127.0.0.1/app?password=s3cret&schema=a",
        "postgresql://127.0.0.1/app?sslpassword=s3cret",
        "redis://127.0.0.1?pass%77ord=s3cret",
        "postgresql://app;s3cret@127.0.0.1/app",
        "redis://:s3cret@127.0.0.1/2",
        "rediss://127.0.0.1?ssl_password=s3cret",
        "unix:///nowhere?password=s3cret",
    ],
)
def test_no_form_of_a_password_is_recorded(url):
    recorded = StateStores(None, None, None).for_records(url)
    assert recorded.endswith(NEEDS_PASSWORD)
    assert "s3cret" not in recorded
