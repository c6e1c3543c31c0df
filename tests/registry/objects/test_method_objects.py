"""Methods can be mocked, and any object with a `__name__` can stand for one."""

from types import SimpleNamespace
from unittest import mock

import pytest

import quorate
from tests.models import Nothing


class Counts:
    count = 0

    def add(self, by):
        self.count += sum(by)
        return self.count


class Server(Counts, quorate.GenServer):
    pass


class Counter(Counts, quorate.Durable[Nothing]):
    pass


@pytest.mark.parametrize("autospec", [None, True])
@pytest.mark.parametrize(
    ("name", "args"), [("set_reminder", [Counter.add]), ("cancel_reminder", ["add"]), ("retire", [])]
)
def test_a_mock_can_be_awaited(name, args, autospec):
    with mock.patch.object(Counter, name, autospec=autospec) as mocked:
        quorate.run(getattr(Counter(), name)(*args))
    mocked.assert_awaited_once()


def test_a_method_needs_no_hash():
    add = SimpleNamespace(__name__="add")

    async def main():
        async with quorate.Node(store="memory", exports=[Counter]) as node:
            await node.registry.register("server", await node.start(Server))
            objects = [node.entity(Counter, 1), await node.singleton(quorate.Name(Counter, "one"))]
            for ref in *objects, await node.start(Server), node.registry.named("server"):
                ref.cast(add, [1])
                assert await ref.call(add, [1]) == 2
            for ref in objects:
                assert await ref.once("key").call(add, by=[1]) == 3

    quorate.run(main())
