"""The record of a crash has no value of an argument or an attribute, in any kind of process."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field

import pytest

from quorate import Durable, GenServer, GenStatem, RemoteError, Singleton, Supervisor, child, reentrant
from quorate.jepsen_like import Simulation, simulate

SECRET = "hunter2"


class Server(GenServer):
    def __init__(self):
        self.key, self.sessions = SECRET, {SECRET: SECRET}

    def login(self, user, password=""):
        raise ValueError("refused")

    @reentrant
    async def login_slowly(self, password):
        await asyncio.sleep(0.1)
        raise ValueError("refused")

    async def items(self, password):
        yield 1
        raise ValueError("refused")

    def later(self, password):
        self.continue_with(password)

    def handle_info(self, message):
        raise ValueError("refused")


class Counting(Server):
    def format_status(self, status):
        return status.show(users=len(self.sessions))


class Showing(Server):
    def format_status(self, status):
        return status.show_arguments()


class Machine(GenStatem[str]):
    def __init__(self):
        self.goto("open")

    def later(self, password):
        self.next_event(self.login, password)

    def login(self, password):
        raise ValueError("refused")


class Plain(Singleton[None]):
    def login(self, password):
        self.password = password
        raise ValueError("refused")


@dataclass
class AccountState:
    password: str = ""


class Account(Durable[AccountState]):
    def login(self, password):
        self.state.password = password
        raise ValueError("refused")

    async def later(self, password):
        await self.set_reminder(Account.login, password, after_s=0.1, name="renewal")


class Keeps(Singleton[dict]):
    def take_over(self, state):
        self.sessions = state or {}

    def hand_over(self):
        return {"sessions": self.sessions}

    def login(self, token):
        self.sessions[token] = [asyncio.Event()]


@dataclass
class Sessions:
    counts: dict[str, int] = field(default_factory=dict)
    extras: dict[str, object] = field(default_factory=dict)


class Modelled(Durable[Sessions]):
    def login(self, token, where):
        getattr(self.state, where)[token] = asyncio.Event()


async def body(self, password):
    await asyncio.sleep(0.1)
    raise ValueError("refused")


def call(kind, method, *args, **kwargs):
    async def act(node):
        ref = node.entity(kind, "a") if issubclass(kind, Singleton) else await node.start(kind)
        await ref.call(getattr(kind, method), *args, **kwargs)

    return act


async def send(node):
    node.send((await node.start(Server)).pid, ("login", SECRET))


async def stream(node):
    async for _ in (await node.start(Server)).stream(Server.items, SECRET):
        pass


def log_of(act, caplog):
    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Plain, Account, Keeps, Modelled]) as sim:
            with suppress(RemoteError):
                await sim.start("n1", act(await sim.up("n1")))
            await sim.run_for(1)

    simulate(main)
    return caplog.text + str([vars(record) for record in caplog.records])


@pytest.mark.parametrize(
    ("act", "shown"),
    [
        (call(Server, "login", SECRET, password=SECRET), "login(<str>, password=<str>)"),
        (
            call(Counting, "login", SECRET),
            "login(<str>); state: users=1, key=<str of 7>, sessions=<dict of 1>",
        ),
        (call(Server, "login_slowly", SECRET), "login_slowly(<str>)"),
        (call(Server, "later", SECRET), "handle_continue"),
        (call(Machine, "later", SECRET), "Machine.login(<str>)"),
        (call(Plain, "login", SECRET), "login(<str>)"),
        (call(Account, "login", SECRET), "login(<str>)"),
        (call(Account, "later", SECRET), "'renewal', which calls login"),
        (lambda node: node.entity(Account, "a").once("k").call(Account.login, SECRET), "message: login"),
        (lambda node: node.start(Supervisor, [child(body, SECRET)]), "stops its children"),
        (call(Keeps, "login", f"'{SECRET}" * 20), "hand_over[...] (asyncio.locks.Event)"),
        (call(Keeps, "login", SECRET), "hand_over[...] (asyncio.locks.Event)"),
        (call(Modelled, "login", SECRET, "counts"), "self.state.counts[...]"),
        (call(Modelled, "login", SECRET, "extras"), "self.state.extras[...]"),
        (call(Keeps, "login", 4111), "hand_over[...] (asyncio.locks.Event)"),
        (send, "<tuple>"),
        (stream, "message: items"),
    ],
)
def test_a_crash_shows_what_was_called_but_no_value(act, shown, caplog):
    text = log_of(act, caplog)
    assert shown in text and SECRET not in text


def test_a_server_can_ask_for_the_values(caplog):
    text = log_of(call(Showing, "login", "ada"), caplog)
    assert "login('ada')" in text and SECRET not in text
    assert "show_arguments" not in caplog.text
