"""Which nodes are in development mode, and its clock. `blocking/test_breakpoints.py` has real debuggers."""

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

import quorate
from quorate.client import ClientNode
from quorate.consensus.sessions import HolderSession
from quorate.consensus.store import SessionInfo
from quorate.core import real_runtime
from quorate.core.host.debugging import DebugClock
from quorate.node import runner_node
from quorate.pools import Orders
from tests.support import run

A, B, C = (f"{name}@127.0.0.1:{port}" for name, port in zip("abc", (9101, 9102, 9103), strict=True))
COOKIE = "a cookie for tests"


def is_dev(node):
    return isinstance(node.lowlevel.runtime.clock, DebugClock)


@pytest.mark.parametrize(
    ("variable", "dev", "expected"),
    [
        ("", None, False),
        ("0", None, False),
        (' "1"', None, True),
        ("True", None, True),
        ("1", False, False),
        ("0", True, True),
    ],
)
def test_the_argument_comes_before_the_variable(monkeypatch, variable, dev, expected):
    monkeypatch.setenv("QUORATE_DEV", variable)
    assert is_dev(quorate.Node(A, cookie=COOKIE, dev=dev)) is expected


def test_the_variable_is_not_for_clients_runners_or_simulations(monkeypatch, tmp_path):
    monkeypatch.setenv("QUORATE_DEV", "1")
    assert not is_dev(ClientNode("client@127.0.0.1", cookie=COOKIE, cluster=[A]))
    assert not is_dev(quorate.Node(A, cookie=COOKIE, runtime=real_runtime()))
    application = quorate.Node(A, cookie=COOKIE, data_dir=tmp_path)
    assert not is_dev(run(runner_node(application, Orders("p", "p-1", ""), "127.0.0.1")))


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "cure"),
    [
        ({"voters": [A, B, C], "data_dir": "never made"}, "sqlite:///var/lib/app/quorate.db"),
        ({"cluster": [B]}, "sqlite:///var/lib/app/quorate.db"),
        ({"store": "etcd://127.0.0.1:2379/app"}, "sqlite:///var/lib/app/quorate.db"),
        ({"runtime": real_runtime()}, "cannot be used with runtime="),
        ({"dev": "0"}, "must be True, False or None"),
    ],
)
def test_where_it_cannot_work_it_is_refused(options, cure):
    with pytest.raises(quorate.ConfigError, match=cure):
        quorate.Node(A, cookie=COOKIE, **{"dev": True, **options})


def test_an_unclear_variable_is_refused(monkeypatch):
    monkeypatch.setenv("QUORATE_DEV", "prod")
    with pytest.raises(quorate.ConfigError, match="QUORATE_DEV must be 1 or 0, not 'prod'"):
        quorate.Node(A, cookie=COOKIE)


STEPS = st.tuples(
    st.sampled_from(["turn", "keepalive", "send", "confirm"]), st.sampled_from([0, 0.05, 0.2, 0.6, 1.0])
)


@pytest.mark.long
@given(st.sampled_from(["local", "lan", "wan"]), st.lists(STEPS, max_size=60))
def test_a_node_never_counts_on_more_time_than_the_store_gives_it(preset, steps):
    """Any order of the loop's turns and keepalives, and of the stand-in's renewals, with any time between them."""
    development = quorate.Node(A, cookie=COOKIE, preset=preset, dev=True)._settings.development
    clock, timing = development.clock, development.timing
    now = renewed_at = sent_at = clock.monotonic()
    clock.real = SimpleNamespace(monotonic=lambda: now, call_later=lambda *_: None)
    holder = HolderSession(drift=timing.drift, keepalive_s=timing.keepalive_s)
    shown, whole_s = clock.monotonic(), timing.session_ttl_s * 0.95 / 1.05
    holder.opened(SessionInfo(1, A, 1, timing.session_ttl_s), shown, shown)
    for step, margins in steps:
        now += margins * development.margin_s
        before, shown = shown, clock.monotonic()
        assert shown >= before
        if not holder.valid(shown):
            return
        assert holder.lasts_s(1, shown) <= renewed_at + whole_s - now + 1e-6
        if step == "turn":
            clock.watch()
        elif step == "keepalive":
            holder.confirmed(holder.sending(shown), shown)
            renewed_at = now
        elif step == "send":
            sent_at = now
        else:
            renewed_at = max(renewed_at, sent_at)
            clock.may_stand(sent_at + development.margin_s)
