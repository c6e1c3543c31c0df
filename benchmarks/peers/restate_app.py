"""The accounts as virtual objects of Restate."""

import restate  # type: ignore[import-not-found]  # only `make restate` installs it

account = restate.VirtualObject("account")


async def add(context: restate.ObjectContext) -> int:
    balance = await read(context) + 1
    context.set("balance", balance)
    return balance


async def pay(context: restate.ObjectContext, to: int) -> None:
    context.set("balance", await read(context) - 1)
    context.generic_send("account", "add", b"", key=str(to))


async def read(context: restate.ObjectContext) -> int:
    return await context.get("balance") or 0


for handler in (add, pay, read):
    account.handler()(handler)
app = restate.app([account], protocol="bidi")
