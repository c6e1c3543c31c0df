"""A program that catches its declared, unexported error as a `RemoteError` works on every mix of the last release and this one."""

from contextlib import ExitStack

import pytest

from .code import LAST, ROOT, Running, node_names, source_of

PROGRAM = """
import asyncio, dataclasses, enum, sys
import quorate

class Why(enum.Enum):
    GONE = 1

@dataclasses.dataclass(frozen=True)
class Item:
    sku: str

class Refused(Exception):
    def __init__(self, sku: str, why: Why):
        super().__init__(f"no {sku}")
        self.why = why

class Cart(quorate.Durable, name="cart"):
    @quorate.raises(Refused)
    def add(self, item: Item) -> Item:
        if item.sku == "cups":
            raise Refused(item.sku, Why.GONE)
        return item

async def main(name, voter):
    place = {"voters": [voter], "data_dir": "data"} if name == voter else {"cluster": [voter], "weight": 0}
    node = quorate.Node(name, cookie="only-for-this-test", exports=[Cart], **place)
    node.export(Item, "item")
    async with node:
        await node.ready(timeout_s=60)
        print("ready", flush=True)
        while sku := (await asyncio.to_thread(sys.stdin.readline)).strip():
            try:
                print(await node.entity(Cart, 1).within(60).once(sku).call(Cart.add, Item(sku)), flush=True)
            except quorate.RemoteError as error:
                print(error.type_name, error.text, error.outcome, flush=True)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(120)
@pytest.mark.parametrize("owner_is_old", [True, False])
def test_explicit_names_and_remote_errors_stay_as_they_were(owner_is_old, tmp_path, tmp_path_factory):
    old = source_of(LAST, tmp_path_factory)
    (tmp_path / "program.py").write_text(PROGRAM)
    names = node_names("ab")
    with ExitStack() as running:
        for name, source in zip(names, (old, ROOT) if owner_is_old else (ROOT, old), strict=True):
            node = Running(name, names[:1], source, tmp_path)
            running.callback(node.kill)
            assert node.line() == "ready"
            assert node.ask("tea") == "Item(sku='tea')"
            assert node.ask("cups") == "__main__.Refused no cups yes"
