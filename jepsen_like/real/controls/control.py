"""What the controls have in common: a program on each machine, which its local clients reach at `{port}`.

The programs reach each other at `{port2}`.
"""

import asyncio
from abc import abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import ClassVar

from quorate.core import QuorateError
from quorate.jepsen_like.checkers import check_liveness
from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.verdict import Verdict
from quorate.jepsen_like.workloads import Outcome, RunContext, Workload, no_surprises, on_all, probe

PEER_PORT = 2
START_S = 60.0  # for the programs to form a cluster
LIVE_S = 30.0  # after the heal, for a program to serve a probe
TRY_S = 5.0  # for one probe
LOOK_S = 0.3  # between two questions whether a program leads


class NoAnswer(QuorateError):
    """A request got an error or no reply. It may have had its effect, now or later."""


class NotSent(NoAnswer):
    """A request has not reached the program."""


@dataclass(frozen=True, slots=True)
class Connection:
    """A connection to the program of this machine."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    def send(self, text: str) -> None:
        """Send a text. Raises `ConnectionResetError` if the connection is closed."""
        if self.writer.is_closing():  # uvloop would raise `RuntimeError`
            raise ConnectionResetError
        self.writer.write(text.encode())

    async def ask(self, line: str) -> str:
        """Send a line, and return the line that answers it."""
        self.send(f"{line}\n")
        return (await self.reader.readuntil()).decode().rstrip()


@asynccontextmanager
async def connected(context: RunContext, node: str, limit_s: float) -> AsyncIterator[Connection]:
    """Yield a connection for at most `limit_s` seconds. Raises `NoAnswer` or `NotSent`."""
    address = context.address(node)
    problem: type[NoAnswer] = NotSent
    try:
        async with asyncio.timeout(limit_s):
            reader, writer = await asyncio.open_connection(address.host, address.port)
            problem = NoAnswer
            try:
                yield Connection(reader, writer)
            finally:
                writer.close()
    except (OSError, EOFError) as error:
        raise problem(type(error).__name__) from error


async def outcome(action: Callable[[], Awaitable[Outcome]], *, reads: bool) -> Outcome:
    """Run an operation. Without an answer, it has failed only if it was not sent or changes nothing."""
    try:
        return await action()
    except NoAnswer as error:
        return "fail" if reads or isinstance(error, NotSent) else "info", {"error": str(error)}


class Control(Workload):
    """A workload for another system. The run begins when all programs serve, and they must serve after the heal."""

    needs_node: ClassVar[bool] = False
    real_only: ClassVar[bool] = True

    @abstractmethod
    async def serve(self, context: RunContext, node: str) -> None:
        """On a machine: make a request that succeeds in a healthy cluster. Raises `NoAnswer`."""

    async def begin(self, context: RunContext) -> None:
        for node, served in (await on_all(context, self._serves_soon)).items():
            if not served:
                raise HarnessError(f"{self.name} on {node} did not serve within {START_S:g} s of its start")

    async def _serves_soon(self, context: RunContext, node: str) -> bool:
        until_s = context.now + START_S
        while context.now < until_s:
            with suppress(NoAnswer):
                await self.serve(context, node)
                return True
            await context.sleep(0.1)
        return False

    async def settle(self, context: RunContext) -> None:
        await on_all(context, self._probe)

    async def _probe(self, context: RunContext, node: str) -> None:
        await probe(context, node, f"probe/{node}", LIVE_S, lambda: self.serve(context, node))

    def common_verdicts(self, context: RunContext) -> list[Verdict]:
        return [check_liveness(context.history, limit_s=LIVE_S), no_surprises(context, len(context.history))]


class RaftControl(Control):
    """A control whose system has a leader."""

    _term = 0

    @abstractmethod
    async def ask_led_term(self, context: RunContext, node: str) -> int:
        """Return the term in which the program leads, or 0. Raises `NoAnswer`."""

    def enter(self, context: RunContext, node: str) -> None:
        self._watching = asyncio.create_task(self._watch(context, node))

    def led_term(self, context: RunContext, node: str) -> int:
        return self._term

    async def _watch(self, context: RunContext, node: str) -> None:
        while True:
            try:
                self._term = await self.ask_led_term(context, node)
            except NoAnswer:
                self._term = 0
            await context.sleep(LOOK_S)
