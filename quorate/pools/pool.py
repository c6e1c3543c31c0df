"""The declaration of a pool."""

import math
import re
from dataclasses import KW_ONLY, dataclass
from inspect import iscoroutinefunction, unwrap

from quorate.core import ConfigError

from .backend import Backend
from .manager import manager_class

RUNNERS_LIMIT = 1000


@dataclass(frozen=True)
class Pool:
    """Nodes that are started when there is work for them, and exit when there is none. Put it into the `exports` of a `Node`.

        images = quorate.Pool("images", quorate.pools.Subprocess("app:node"), max=2)
        node = quorate.Node(store="sqlite:///var/lib/app/quorate.db", exports=[images, make_thumbnail])

        small = await node.pool(images).run(make_thumbnail, data)

    * `name`: up to 30 lowercase letters, digits and hyphens. It identifies the pool in the cluster.
    * `backend`: starts and stops the runners: `Subprocess`, `Command`, or your own `Backend`.
    * `min`, `max`: the number of runners in the whole cluster. `min` of them stay when they are idle.
    * `max_concurrency`: the slots of each runner. A call, a stream or a server takes one.
    * `idle_s`: a runner without work exits after this time.
    * `boot_s`: a runner that has not joined after this time is stopped, and its callers get `BootFailed`.
    * `wait_s`, `max_waiting`: how long a caller waits for a slot (`PoolTimeout`), and how many may wait (`PoolFull`).

    Work is spread over the `min` runners. Beyond those, the oldest runner is filled first, so that the others can exit.
    Work that calls its own pool needs a second slot. If the application exports a `def` function, each runner imports it
    twice, and once more for each further subprocess. A cancelled `def` function gets `SystemExit`, and SIGKILL after
    2 s. A runner without a manager exits when it has been idle for `idle_s`, and alone for `boot_s`.

    `max` counts all versions together. In a full pool, newer calls for other versions wait, so that a runner becomes idle
    and can be replaced. That begins when a caller's version has no runner, or the caller has waited a quarter of `wait_s`.
    The `min` runners, and those of a `connect` client, have the version of the manager's node. If the files under a runner
    are replaced by another version, the runner finishes its work and exits.

    Without `Node(version=...)`, the pool assumes a deploy when the node that started a runner has exited and a newer node
    has joined. It then replaces the runner. That misses a runner that an old node starts when all new nodes already run.

    Raises `ConfigError` for invalid arguments.
    """

    name: str
    backend: Backend
    _: KW_ONLY
    min: int = 0
    max: int = 10
    max_concurrency: int = 1
    idle_s: float = 30.0
    boot_s: float = 30.0
    wait_s: float = 60.0
    max_waiting: int = 1000

    def __post_init__(self) -> None:
        name: object = self.name
        if not isinstance(name, str) or not re.fullmatch(r"[a-z]([a-z0-9-]{0,28}[a-z0-9])?", name):
            raise ConfigError(
                "the name of a pool must have up to 30 lowercase letters, digits and hyphens, and begin with a letter, "
                f'as "video-2" does, not {name!r:.100}'
            )
        methods = [getattr(self.backend, one, None) for one in ("start", "stop", "list")]
        if isinstance(self.backend, type) or not all(map(callable, methods)):
            raise ConfigError(
                f"the back end of the pool {name!r} must be an object with start, stop and list, such as "
                f'quorate.pools.Subprocess("app:node"), not {self.backend!r:.100}'
            )
        for one in ("start", "stop", "list", "output"):
            method = getattr(self.backend, one, None)
            if callable(method) and not (iscoroutinefunction(method) or iscoroutinefunction(unwrap(method))):
                raise ConfigError(
                    f"`{one}` of the back end of the pool {name!r} must be `async def`. Put what blocks into `asyncio.to_thread`"
                )
        self._check_count("max", 1, RUNNERS_LIMIT)
        self._check_count("min", 0, self.max)
        self._check_count("max_concurrency", 1, 1000)
        self._check_count("max_waiting", 1, 10_000)
        for setting in ("idle_s", "boot_s", "wait_s"):
            value = getattr(self, setting)
            if type(value) not in (int, float) or not 0 < value < math.inf:
                raise ConfigError(
                    f"{setting} of the pool {name!r} must be a finite number of seconds over 0, not {value!r:.100}"
                )
        manager = manager_class(self)
        vars(self).update(_quorate_pool=self, _quorate_declares=lambda _: manager)

    def _check_count(self, setting: str, least: int, most: int) -> None:
        value = getattr(self, setting)
        if type(value) is not int or not least <= value <= most:
            raise ConfigError(
                f"{setting} of the pool {self.name!r} must be an int from {least} to {most}, not {value!r:.100}"
            )
