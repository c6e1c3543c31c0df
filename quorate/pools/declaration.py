"""What the parts of a pool know of its `Pool`, and how they find it among the exports of a node."""

from typing import TYPE_CHECKING, Protocol

from quorate.core import ConfigError, ProcessNode

if TYPE_CHECKING:
    from .backend import Backend

MANAGERS = "quorate.pool."


class Declaration(Protocol):
    """The fields of `Pool`, which is built on those parts."""

    @property
    def name(self) -> str: ...
    @property
    def backend(self) -> "Backend": ...
    @property
    def min(self) -> int: ...
    @property
    def max(self) -> int: ...
    @property
    def max_concurrency(self) -> int: ...
    @property
    def idle_s(self) -> float: ...
    @property
    def boot_s(self) -> float: ...
    @property
    def wait_s(self) -> float: ...
    @property
    def max_waiting(self) -> int: ...


def manager_name(pool: str) -> str:
    """The name of a pool's manager, and of its class."""
    return MANAGERS + pool


def exported_pool(node: ProcessNode, name: str) -> Declaration:
    """Raises `ConfigError`."""
    pool: Declaration | None = getattr(node.exports.startable(manager_name(name)), "_quorate_pool", None)
    if pool is None:
        raise ConfigError(
            f"{node.name} does not export the pool {name!r}: add the Pool to the `exports` of its Node"
        )
    return pool
