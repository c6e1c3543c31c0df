"""A system with wrong balances gets no figure, and Restate starts only in isolation."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from benchmarks.bank import MANY, ONE_CLIENT, ONE_KEY, TRANSFERS, Bank, Clients
from benchmarks.peers import restate_server
from benchmarks.site import Site, Size
from benchmarks.worker import Host


def two_rounds(load, credit):
    balances = Counter()

    async def read(key):
        return balances[key]

    async def add(key):
        balances[key] += credit

    async def pay(key, to):
        balances[key] -= 1
        await add(to)

    def worker():
        host = Host()
        host.kept["bank"] = Bank(read, add, pay)
        return SimpleNamespace(run=lambda work, *args: work(host, *args))

    clients = Clients(Site(Size(round_s=0)), [worker(), worker()], load)
    return [asyncio.run(clients()) for _ in range(2)]


@pytest.mark.parametrize("load", [MANY, ONE_KEY, ONE_CLIENT, TRANSFERS])
def test_a_lost_or_repeated_write_fails_its_round(load):
    assert all(two_rounds(load, credit=1))
    for credit in (0, 2):
        with pytest.raises(RuntimeError, match="was acknowledged"):
            two_rounds(load, credit)


@pytest.mark.parametrize(("namespace", "interfaces"), [("outside", ["lo"]), ("new", ["lo", "eth0"])])
def test_restate_is_refused_unless_a_new_namespace_has_only_loopback(monkeypatch, namespace, interfaces):
    monkeypatch.setattr(restate_server, "namespace", lambda: namespace)
    monkeypatch.setattr(restate_server.socket, "if_nameindex", lambda: list(enumerate(interfaces)))

    with pytest.raises(RuntimeError, match="Restate was not started"):
        asyncio.run(restate_server.start_server(None, "outside", []))  # without a site, nothing could start
