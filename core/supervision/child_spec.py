"""Describes how a supervisor starts, restarts and stops a child. An immutable value.

child(Worker, 3)
child(Worker, 3).options(id="w1", restart="transient", shutdown_s=30.0)
child(collect, "inbox").options(shutdown_s="brutal_kill")       # async def collect(self: Process, box: str)
"""

import math
from collections.abc import Awaitable, Callable, Hashable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Concatenate, Literal, ParamSpec, TypeVar, get_args, overload

from quorate.core.errors import ConfigError
from quorate.core.processes.process import Process
from quorate.core.servers.gen_server import GenServer

from .supervisor_machine import Restart, Rule

P = ParamSpec("P")
S = TypeVar("S", bound=GenServer)
Shutdown = float | Literal["brutal_kill"] | None
DEFAULT_SHUTDOWN_S = 5.0


class _Keep(str):
    """The type of the default in `options`: keep the current value."""

    __slots__ = ()


_KEEP: Any = _Keep()


@dataclass(frozen=True, slots=True)
class ChildSpec:
    """One child. `child(...)` creates it, `options` changes it.

    - `start`: a `GenServer` class or an `async def` body.
    - `id`: unique among the children of a supervisor (default: the name of `start`).
    - `restart`: a "permanent" child (the default) is always restarted, a "temporary" one never. A "transient" one is
      restarted unless it exited normally ("normal", "shutdown", ("shutdown", ...)).
    - `shutdown_s`: how many seconds the child has to stop before it is killed. "brutal_kill": it is killed immediately.
      None: no limit.
    - `significant`: see `Supervisor.auto_shutdown`.
    - `name`: a local name that the child has while it is running.

    (https://www.erlang.org/doc/apps/stdlib/supervisor.html#t:child_spec/0)
    """

    id: str
    start: Callable[..., Any]
    args: tuple[Any, ...] = field(default=(), repr=False)  # they may be secret
    kwargs: Mapping[str, Any] = field(default_factory=dict, repr=False)
    restart: Restart = "permanent"
    shutdown_s: Shutdown = DEFAULT_SHUTDOWN_S
    significant: bool = False
    name: str | None = None

    def __post_init__(self) -> None:
        problem = self._problem()
        if problem is not None:
            raise ConfigError(f"child {self.id!r}: {problem}")

    def options(
        self,
        *,
        id: str = _KEEP,
        restart: Restart = _KEEP,
        shutdown_s: Shutdown = _KEEP,
        significant: bool = _KEEP,
        name: str | None = _KEEP,
    ) -> "ChildSpec":
        """Return a copy with these options changed. Raises `ConfigError` if they are invalid."""
        given: dict[str, Any] = {
            "id": id,
            "restart": restart,
            "shutdown_s": shutdown_s,
            "significant": significant,
            "name": name,
        }
        return replace(self, **{key: value for key, value in given.items() if value is not _KEEP})

    @property
    def is_server(self) -> bool:
        """Whether `start` is a class, not a body."""
        return isinstance(self.start, type)

    @property
    def is_supervisor(self) -> bool:
        return getattr(self.start, "_quorate_supervises", False)

    @property
    def deadline_s(self) -> float | None:
        """How many seconds the child has to clean up once it is exiting. Infinite: no limit; None: the node's
        default.
        """
        if self.shutdown_s is None:
            return math.inf
        return None if isinstance(self.shutdown_s, str) else self.shutdown_s

    def rule(self, key: Hashable = None) -> Rule:
        """The child's entry for the `SupervisorMachine`. `key` replaces its id."""
        return Rule(self.id if key is None else key, self.restart, self.significant, self)

    def _problem(self) -> str | None:
        if not isinstance(self.id, str) or not self.id:
            return "the id must be a string that is not empty"
        if isinstance(self.start, type) and not issubclass(self.start, GenServer):
            return f"{self.start!r} is not a GenServer class"
        if not callable(self.start):
            return f"{self.start!r:.200} is neither a GenServer class nor an async def body"
        if self.restart not in get_args(Restart):
            return f"restart must be one of {', '.join(get_args(Restart))}, not {self.restart!r}"
        if isinstance(self.shutdown_s, str):
            if self.shutdown_s != "brutal_kill":
                return (
                    f'shutdown_s must be a number of seconds, "brutal_kill" or None, not {self.shutdown_s!r}'
                )
        elif self.shutdown_s is not None and not 0 <= self.shutdown_s < math.inf:
            return f"shutdown_s must be 0 or more seconds (None: no limit), not {self.shutdown_s!r}"
        if self.significant and self.restart == "permanent":
            return "a permanent child is always restarted, so it cannot be significant; make it transient or temporary"
        if self.name is not None and (not isinstance(self.name, str) or not self.name):
            return f"a local name must be a string that is not empty, not {self.name!r:.100}"
        return None


@overload
def child(server: Callable[P, S], /, *args: P.args, **kwargs: P.kwargs) -> ChildSpec: ...
@overload
def child(
    body: Callable[Concatenate[Process, P], Awaitable[object]], /, *args: P.args, **kwargs: P.kwargs
) -> ChildSpec: ...
def child(start: Callable[..., Any], /, *args: Any, **kwargs: Any) -> ChildSpec:
    """Describe a child: `child(Worker, 3)` is started like `node.start(Worker, 3)`, and a body like `spawn`.

    It is permanent, has 5 s to stop (a supervisor: no limit), and its id is the name of `start`. `options`
    changes that. Raises `ConfigError`.
    """
    name = getattr(start, "__qualname__", type(start).__qualname__).rpartition("<locals>.")[2]
    endless = getattr(start, "_quorate_supervises", False)
    return ChildSpec(name, start, args, kwargs, shutdown_s=None if endless else DEFAULT_SHUTDOWN_S)
