"""What a node tells the collector about its size."""

import asyncio
import gc
import sys
from dataclasses import make_dataclass

import pytest

import quorate
from quorate.core.host.collector import PROCESS_BLOCKS, RECORD_BLOCKS
from quorate.registry.records import keys
from tests.support import run

FIELDS = [f"field_{number}" for number in range(10)]


class Form(quorate.Durable[make_dataclass("Answers", [(name, str, "") for name in FIELDS])]):
    def fill(self) -> None:
        for name in FIELDS:
            setattr(self.state, name, f"answer {self.name}")


@pytest.mark.long
def test_running_models_explain_their_memory(tmp_path, monkeypatch):
    """Otherwise the collector takes them for garbage, and examines all of them in one turn."""
    monkeypatch.setattr(keys, "PARTITIONS", 2)

    async def main():
        store = f"sqlite://{tmp_path}/store.db"
        async with quorate.Node(store=store, exports=[Form], listen_host="127.0.0.1", preset="wan") as node:

            async def unexplained_after(numbers):
                await asyncio.gather(*(node.entity(Form, one).within(60).call(Form.fill) for one in numbers))
                gc.collect()
                processes, records = node._census()
                return sys.getallocatedblocks() - PROCESS_BLOCKS * processes - RECORD_BLOCKS * records

            before, kernel = await unexplained_after(range(20)), node.lowlevel.kernel
            assert await unexplained_after(range(20, 220)) <= before
        assert kernel.model_fields == 0

    run(main())
