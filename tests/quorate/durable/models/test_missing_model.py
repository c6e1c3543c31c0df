"""A `Durable` without a model is refused when it is used, and may be a base of other classes."""

import dataclasses
from textwrap import dedent
from typing import Any

import pytest

import quorate


class Scheduler(quorate.Durable, name="scheduler"):
    def add(self, id_, job):
        self.state["jobs"][id_] = job
        self.state["added"] = self.state.get("added", 0) + 1
        self.state["log"] = [*self.state.get("log", []), id_]
        self.state["last"] = job
        self.state["last run"] = None


class Base(quorate.Durable):
    def add(self):
        self.state.count += 1
        return self.state.count


class Open[S](Base, quorate.Durable[S]): ...


class Anything(Open[Any]): ...


@dataclasses.dataclass
class Count:
    count: int = 0


class Mixed(Base, quorate.Durable[Count]): ...


class Closed(Open[Count]): ...


def refusal_of(kind):
    async def start():
        async with quorate.Node(store="memory", exports=[kind]):
            pass

    with pytest.raises(quorate.ConfigError) as raised:
        quorate.run(start())
    return str(raised.value)


def test_the_error_shows_a_model_that_works():
    text, names = refusal_of(Scheduler), {"dataclasses": dataclasses, "quorate": quorate, "Any": Any}
    exec(dedent("\n".join(line for line in text.splitlines() if line.startswith("    "))), names)  # noqa: S102
    assert vars(names["SchedulerState"](jobs={})) == {"jobs": {}, "added": 0, "log": [], "last": None}
    assert "added: Any = 0" in text and "may be incomplete" in text
    assert "jobs: quorate.Table[" in text and "name='scheduler'" in text and "rename 'last run'" in text


@pytest.mark.parametrize(
    ("kind", "cure"),
    [(Base, "Durable[BaseState]"), (Open, "Mine(Open[Model])"), (Anything, "Durable[AnythingState]")],
)
def test_a_base_is_refused_at_the_start(kind, cure):
    assert cure in refusal_of(kind)


def test_a_class_without_source_is_refused_too():
    assert "a field for each stored name" in refusal_of(type("Made", (quorate.Durable,), {}))


def test_a_class_that_is_not_exported_is_refused_at_its_first_use():
    async def main():
        async with quorate.Node(store="memory") as node:
            with pytest.raises(quorate.ConfigError, match="without a model"):
                node.entity(Scheduler, 1)
            with pytest.raises(quorate.ConfigError, match="without a model"):
                await node.singleton(quorate.Name(Scheduler, "main"))

    quorate.run(main())


@pytest.mark.parametrize("kind", [Mixed, Closed])
def test_a_subclass_names_the_model(kind):
    with quorate.Sandbox(kind) as box:
        assert box.entity(kind, 1).call(kind.add) == 1
