"""One release adds an argument and passes it. The mend passes it only in the release after."""

import quorate
from quorate.jepsen_like.testing.rehearsal import Upgrade


class Greeter(quorate.Singleton[None], name="greeter"):
    def greet(self, guest: int) -> str:
        return f"hello, {guest}"


class NextGreeter(quorate.Singleton[None], name="greeter"):
    def greet(self, guest: int, word: str = "hello") -> str:
        return f"{word}, {guest}"


class EagerGreeter(NextGreeter, name="greeter"):
    """The release whose callers pass `word`."""


OLD = [Greeter]
WRONG, MENDED = Upgrade([EagerGreeter]), Upgrade([NextGreeter])
FOUND = "greeter.greet on version 1 cannot take a call of version 2"


async def operation(node: quorate.Node, number: int) -> object:
    kind = node.exports.servers()["greeter"]
    greeter = await node.singleton(quorate.Name(kind, "greeter"))
    if kind is EagerGreeter:
        return await greeter.call(kind.greet, number, word="welcome")
    return await greeter.call(kind.greet, number)
