"""A story and the list of an outbox hide what a `repr` hides."""

from dataclasses import dataclass, field, make_dataclass
from typing import Any, NamedTuple, NewType

import pytest
from pydantic import BaseModel, RootModel, Secret, SecretBytes, SecretStr
from typing_extensions import TypedDict

import quorate
from quorate.core.values.message_types import NoMessages
from quorate.durable.entities.mask import Mask
from quorate.durable.models.declared import Types
from quorate.durable.models.mentions import secret_names
from quorate.jepsen_like import Simulation, simulate
from quorate.operations.stories.wording import of_state
from tests.quorate.durable.models.support import Stored

from .support import VIEWER, Operator, operating
from .test_entities import opened
from .test_stories import Card


@dataclass
class Login:
    user: str
    password: str = field(repr=False)


class Key(BaseModel):
    label: str
    content: SecretStr


class Keys(BaseModel):
    token: SecretStr | None = None
    main: Key = Key(label="", content=SecretStr(""))
    more: list[Key] = []
    rows: quorate.Table[int, SecretStr]


class Vault(quorate.Durable[Keys], name="Vault"):
    def fill(self) -> None:
        self.state.token = self.state.rows[1] = secret = SecretStr("sesame")
        self.state.main = Key(label="front door", content=secret)
        self.state.more.append(Key(label="back door", content=secret))
        self.node.entity(Vault, "ada").after_save(Vault.use, Login("ann", "sesame"), secret)
        self.set_reminder(self.use, Login("ann", "sesame"), secret, after_s=1)

    def use(self, login: Login, secret: SecretStr) -> None:
        raise ValueError("closed")

    def clear(self) -> None:
        self.state.token = SecretStr("")


SENT = quorate.register_type(SecretStr, SecretStr.get_secret_value, SecretStr)


@pytest.mark.long
@operating(Vault, SENT)
async def test_a_story_shows_no_secret_of_a_state_or_a_stored_message(sim, _):
    operator, vault = Operator(sim, states=True), sim.node(VIEWER).entity(Vault, "ada")
    await sim.start(VIEWER, vault.call(Vault.clear))
    card = Card(operator, "entities", (await opened(operator, "ada"))["id"])
    await card.new()
    await sim.start(VIEWER, vault.call(Vault.fill))
    await sim.run_for(2)
    story = "\n".join(await card.new())
    assert "sesame" not in story
    assert all(
        part in story for part in ("token = '****", "front door", "back door", "'ann'", "reminder use")
    )


@pytest.mark.long
def test_an_outbox_shows_no_secret_also_through_a_node_without_the_types():
    async def main():
        async with Simulation(nodes=2, store="sql", start=False) as sim:
            sim.configure("n1", exports=[Vault, SENT])
            for name in sim.names:
                sim.restart(name)
            await sim.run_for(5)
            await sim.start("n1", sim.node("n1").entity(Vault, "ada").call(Vault.fill))
            await sim.run_for(2)
            for name in sim.names:
                for request in (("outbox", ["Vault", "ada"]), ("failing_messages", [None, None, True])):
                    shown = repr(await sim.start(name, sim.node(name).lowlevel.admin.run(*request)))
                    assert "'ann'" in shown and "sesame" not in shown

    simulate(main)


class Pair(NamedTuple):
    first: SecretBytes


@pytest.mark.parametrize(
    "hint", [dict[str, list[SecretStr]], Secret[int], Pair, RootModel[SecretStr], NewType("Token", SecretStr)]
)
def test_a_secret_is_found_inside_of_other_types(hint):
    model = make_dataclass("Model", [("hidden", hint), ("login", Login), ("shown", str)])
    assert secret_names(Types(model)) == {"hidden", "password"}


@dataclass
class Label:
    label: str = ""
    below: "list[Label] | None" = None


@pytest.mark.parametrize("inner", [Label, TypedDict("Typed", {"label": str})])
def test_stored_fields_that_the_model_lacks_are_hidden_at_any_depth(inner):
    class Before(Keys):
        named: quorate.Table[str, dict[str, Key]]
        free: dict[str, Any] = {}

    class After(BaseModel):
        main: inner | None = None
        more: list[inner] = []
        named: quorate.Table[str, dict[str, inner]]
        free: dict[str, Any] = {}

    with (stored := Stored(Before)).message() as state:
        state.token = state.rows[4711] = secret = SecretStr("sesame")
        state.main = Key(label="front", content=secret)
        state.more = [Key(label="back", content=secret)]
        state.named["a"] = {"b": Key(label="side", content=secret)}
        state.free = {"c": {"d": [{"e": "open"}]}}
    shown = of_state(Mask(NoMessages(), model=Types(After)), stored.parts).with_values
    assert "sesame" not in shown and "4711" not in shown
    assert all(part in shown for part in ("token = '****", "front", "back", "side", "open"))
