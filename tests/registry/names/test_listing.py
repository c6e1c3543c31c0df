"""The paged list of all names, of processes and of singletons."""

from typing import Any

import pytest

from quorate.consensus import Put
from quorate.core import Pid
from quorate.registry import Listed, names_page
from quorate.registry.names import listing
from quorate.registry.names.registration import encode_record
from quorate.registry.records.keys import NAMES, WANTS, encode_name
from quorate.registry.records.singleton_records import SingletonSpec, encode_spec
from tests.registry.support import Cluster
from tests.support import run, turns


def test_pages_hold_every_name_once_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "PAGE", 3)

    async def main() -> None:
        async with Cluster("ab") as cluster:
            codec, owner = cluster.nodes["a"].lowlevel.kernel.codec, Pid(cluster.full("a"), 1, 5)
            keys: list[Any] = [f"x/{number}" for number in range(10)] + ["y", 7]
            for number, key in enumerate(keys):
                if number % 3:
                    put = Put(NAMES + encode_name(key), encode_record(codec, owner, None, number))
                else:
                    put = Put(WANTS + encode_name(key), encode_spec(codec, SingletonSpec("Ledger", key)))
                await cluster.stores["a"].txn([], [put])
            await turns()
            for prefix, expected in (("", keys), ("x/", keys[:10]), ("z", [])):
                listed: list[Listed] = []
                after = b""
                while True:
                    page, after = await names_page(cluster.stores["b"], codec, prefix, after)
                    assert len(page) <= 3
                    listed += page
                    if not after:
                        break
                assert [one.name for one in listed] == expected
                assert all((one.pid is None) == (one.kind == "Ledger") for one in listed)

    run(main())
