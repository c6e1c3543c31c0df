"""The simulated child process of a plain `def` loop or job: a thread, with the rules of `core/children/guard.py`.

The node's side renews the deadline with the library's own code, and the child runs the library's own `main`. The child
continues while its node is paused. It is killed when the deadline passes, when its node dies, and `grace_s` after SIGTERM.
Unlike a real child, it shares the modules of the test, with their globals.
"""

import asyncio
import os
import signal
import sys
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from quorate.core import Timer
from quorate.core.children import guard
from quorate.core.children.guarded_child import Ending, Leased
from quorate.core.children.interpreter import ToParent, as_received
from quorate.core.children.program import Location, attribute

from .errors import NotSimulated
from .program import Place, Program
from .threads import WAKE_S

START_S = (0.03, 0.15)  # until the interpreter has imported the function


class SimChild(Leased):
    """The node's side, and the guard. After `program` and `node`, the arguments are those of `Interpreter`."""

    def __init__(
        self,
        program: Program,
        node: Place,
        main: Callable[[ToParent], object],
        label: str,
        fields: Mapping[str, object],
        lasts_s: Callable[[], float],
        *,
        grace_s: float,
        environment: Mapping[str, str],
    ) -> None:
        super().__init__(lasts_s, node.monotonic)
        self._program, self._node = program, node
        self._grace_s, self._environment = grace_s, environment
        self._place = Place(program.loop, program.outside, node.group, node.clock, child=True)
        self._parent = SimParent(program, self._place, main, fields)
        self._thread = self._parent.thread
        self._thread.around = self._turn
        self._deadline = self._grace_ends = float("inf")
        self._why = guard.EXITED
        self._look: Timer | None = None
        self._gone = False
        self._thread.wake(program.delays.uniform(*START_S))
        self._renew()

    async def exchange(self, message: Sequence[object]) -> Any:
        """Send a message, and return the child's next one. None: it has ended."""
        parent = self._parent
        if self.ending is not None:
            return None
        parent.received.append(as_received(message))
        self._thread.wake()
        while not parent.sent and self.ending is None:
            parent.news.clear()
            await parent.news.wait()
        return parent.sent.popleft() if parent.sent else None

    def _order(self, deadline: float, stops: bool) -> None:
        self._deadline = deadline
        if self._watch() and stops and self._why != guard.STOPPED:
            self._why, self._grace_ends = guard.STOPPED, self._place.monotonic() + self._grace_s
            if not self._parent.terminate():
                self._end(guard.STOPPED, -signal.SIGTERM)

    def _ended(self, ending: Ending) -> None:
        super()._ended(ending)
        self._parent.news.set()

    def _turn(self, turn: Callable[[], None]) -> None:
        if not self._may_run():
            return
        before = {name: os.environ.get(name) for name in self._environment}
        os.environ.update(self._environment)
        try:
            turn()
        finally:
            for name, value in before.items():
                if value is None:
                    os.environ.pop(name, None)
                else:
                    os.environ[name] = value
        if self._thread.done:
            self._end(self._why, 0)

    def _may_run(self) -> bool:
        """Kill the child if its time is over."""
        now = self._place.monotonic()
        if self._place.stalled or now >= self._deadline:
            self._end(guard.EXPIRED, guard.KILLED)
        elif now >= self._grace_ends:
            self._end(guard.STOPPED, guard.KILLED)
        return not self._gone

    def _watch(self) -> bool:
        """Return whether the child lives. If so, look again in time."""
        if self._look is not None:
            self._look.cancel()
        if self._may_run():
            place, loop = self._place, self._program.loop
            left_s = min(self._deadline, self._grace_ends) - place.monotonic()
            when = loop.now + max(WAKE_S, min(left_s, guard.LOOK_S) / place.rate)
            self._look = loop.call_at_world(when, self._watch, (), place.context.copy())
        return not self._gone

    def _end(self, why: str, code: int) -> None:
        if not self._gone:
            self._gone = self._thread.killed = True
            loop, ending = self._program.loop, Ending(why, code)
            loop.call_at_world(loop.now + WAKE_S, self._ended, (ending,), self._node.context.copy())


class SimParent:
    """The child's side. As in `Parent`, the first SIGTERM raises `SystemExit`, but not during `ask`."""

    def __init__(
        self, program: Program, place: Place, main: Callable[[ToParent], object], fields: Mapping[str, object]
    ) -> None:
        self.terminated = False
        self.received: deque[Any] = deque()
        self.sent: deque[Any] = deque()
        self.news = asyncio.Event()  # for the node
        self.thread = program.thread(place, lambda: main(self), fields)
        self.thread.on_wake = self._deliver
        place.signal = self._signal
        self._handler: Any = signal.SIG_DFL
        self._pending = self._asks = False

    def terminate(self) -> bool:
        """Send SIGTERM. Returns False if that kills the child."""
        self._pending = callable(self._handler)
        self.thread.wake()
        return self._handler is not signal.SIG_DFL

    def load(self, location: Location) -> object:
        return attribute(sys.modules[location.module], location.name)

    def take_charge(self) -> None:
        self._handler = self._terminate

    def ignore_sigterm(self) -> bool:
        self._handler, self._pending = signal.SIG_IGN, False
        return self.terminated

    def receive(self) -> Any:
        self.thread.wait(lambda: self.received)
        return self.received.popleft()

    def send(self, message: Sequence[object]) -> None:
        self.thread.require_run()
        self.sent.append(as_received(message))
        self.news.set()

    def ask(self, message: Sequence[object]) -> Any:
        self._asks = True
        try:
            self.send(message)
            return self.receive()
        finally:
            self._asks = False
            self._deliver()

    def _signal(self, number: int, handler: Any) -> object:
        if number not in (signal.SIGTERM, signal.SIGINT):
            raise NotSimulated("a signal other than SIGTERM")
        if number == signal.SIGINT:  # it never arrives
            return signal.default_int_handler
        before, self._handler = self._handler, handler
        return before

    def _deliver(self) -> None:
        if self._pending and not self._asks:
            self._pending = False
            self._handler(signal.SIGTERM, None)

    def _terminate(self, *_: object) -> None:
        self.terminated = True
        raise SystemExit(128 + signal.SIGTERM)
