"""What a runner is told when it is started."""

import json
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass
from typing import Any

from quorate.core import ConfigError

VARIABLE = "QUORATE_RUNNER"
ROLE = "quorate-runner"


def pool_of(roles: Collection[str], tags: Mapping[str, str]) -> str | None:
    """The pool whose runner has these labels, or None for any other node."""
    return tags.get("pool") if ROLE in roles else None


@dataclass(frozen=True, slots=True)
class Orders:
    """A runner's pool, its id, and the version that it must have.

    `cluster` names nodes through which it joins. It is empty if the nodes find each other in their store. A runner that is not
    admitted within `boot_s` seconds exits.
    """

    pool: str
    id: str
    version: str = ""
    cluster: tuple[str, ...] = ()
    boot_s: float = 30.0

    @classmethod
    def read(cls, environ: Mapping[str, str]) -> "Orders":
        """Return the orders in the environment of a runner. Raises `ConfigError`."""
        if VARIABLE not in environ:
            raise ConfigError(
                f"{VARIABLE} is not set. A pool starts its runners itself, and its back end has to pass this variable on to them"
            )
        try:
            given = json.loads(environ[VARIABLE])
            cluster = tuple(map(str, given["cluster"]))
            return cls(
                str(given["pool"]), str(given["id"]), str(given["version"]), cluster, float(given["boot_s"])
            )
        except (ValueError, TypeError, KeyError) as error:
            raise ConfigError(
                f"{VARIABLE} is invalid ({error!r:.100}). The back end has to pass its value on unchanged"
            ) from None

    def environment(self) -> dict[str, str]:
        """The variables from which `read` makes these orders."""
        return {VARIABLE: json.dumps(asdict(self), separators=(",", ":"))}

    def node_options(self) -> dict[str, Any]:
        """The arguments of the runner's `Node` that replace those of the application's."""
        options = {"roles": [ROLE], "weight": 0, "tags": {"pool": self.pool, "runner": self.id}}
        return options | ({"cluster": list(self.cluster)} if self.cluster else {})
