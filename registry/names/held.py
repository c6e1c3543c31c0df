"""What the registry of a node keeps about the names of its own processes, and how it reports their loss."""

from collections.abc import Awaitable
from contextvars import Context
from dataclasses import dataclass
from inspect import isawaitable

from quorate.core import BackgroundTasks, ProcessNode
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import log_about

from .claim import Claim
from .registration import RegistrationRequest


@dataclass(slots=True, eq=False)
class Held:
    """A claim of this node, the registration that was requested, and the number of the attempt that won it."""

    claim: Claim
    asked: RegistrationRequest
    attempt: int = 0
    in_doubt: bool = False  # the store may or may not have other metadata


def report_lost(
    node: ProcessNode, tasks: BackgroundTasks, asked: RegistrationRequest, reason: ClaimLost
) -> None:
    """Do what `on_lost` says. If a callback raises, the process exits, because it may still act as the owner."""

    def failed(error: Exception) -> None:
        log_about(node, asked.term, pid=asked.pid).error(
            "on_lost for the name %r has raised, so %s exits", asked.term, asked.pid, exc_info=error
        )
        node.exit(asked.pid, reason)

    async def finish(rest: Awaitable[object]) -> None:
        try:
            await rest
        except Exception as error:  # noqa: BLE001 -- the user's code
            failed(error)

    if asked.on_lost == "exit":
        node.exit(asked.pid, reason)
    elif isinstance(asked.on_lost, str):
        node.send(asked.pid, reason)
    else:
        try:
            result = Context().run(asked.on_lost, reason)
        except Exception as error:  # noqa: BLE001 -- the user's code
            failed(error)
        else:
            if isawaitable(result):
                tasks.start(finish(result))
