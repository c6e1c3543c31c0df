"""The port through which a pool starts and stops its runners."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True)
class Launch:
    """A runner to start.

    * `id`: a DNS label that begins with `group`. It is used once.
    * `group`: a DNS label for this pool of this cluster.
    * `version`: the version of the application that the runner must have.
    * `environment`: the variables that `quorate runner` needs. They hold no secrets.
    """

    id: str
    group: str
    pool: str
    version: str
    environment: Mapping[str, str]


class Backend(Protocol):
    """Starts and stops the runners of a pool. Any node that exports the pool may call it, also concurrently.

    A back end may also have `async def output(self, id: str) -> str`, which returns the end of a runner's output.
    """

    async def start(self, launch: Launch) -> None:
        """Start a runner that outlives this process. When this returns, `list` has it. The text of an error reaches the callers."""
        ...

    async def stop(self, id: str) -> None:
        """Stop a runner, and remove what is left of it. It may be repeated, and an unknown id is no error."""
        ...

    async def list(self, group: str) -> Collection[str]:
        """Return the ids of the runners of this group that are starting or running, without those that have exited."""
        ...
