"""What a real run is to do."""

import shlex
from dataclasses import dataclass, fields

from quorate.core import ConfigError
from quorate.jepsen_like.workloads import find_workload
from quorate.presets import Preset

from .layout import PLACEHOLDERS, unknown_placeholders

NODES_LIMIT = 25


@dataclass(frozen=True, slots=True)
class RealSpec:
    """A run on real processes. The fields are the options of `quorate jepsen run`. Raises `ConfigError`.

    The seed decides the plans of faults and operations, but not what the processes make of them. The last `spares` of the
    nodes have no vote at first. `node_command` is a program to run on each machine, and `ready` its readiness probe.
    The run lasts until each group of faults has had its turn, or with `each_kind` each kind.
    """

    workload: str = "registry"
    nodes: int = 5
    seed: int = 0
    faults: str = "all"
    time_s: float = 60.0
    network: str = "auto"
    rate: float = 20.0
    preset: str = "lan"
    spares: int = 0
    node_command: str = ""
    ready: str = ""
    each_kind: bool = False

    def __post_init__(self) -> None:
        if find_workload(self.workload).simulated_only:
            raise ConfigError(
                f"the workload {self.workload} runs only in the simulation: use `quorate jepsen sim`"
            )
        if not 1 <= self.nodes <= NODES_LIMIT:
            raise ConfigError(f"a real run has 1 to {NODES_LIMIT} nodes, not {self.nodes}")
        if not 0 <= self.spares < self.nodes:
            raise ConfigError(
                f"a run needs at least one voter, not {self.nodes} nodes with {self.spares} spares"
            )
        if not (0 < self.time_s <= 86_400 and 0 < self.rate <= 1000):
            raise ConfigError(
                f"the time must be from 0 to 86400 s and the rate from 0 to 1000, not {self.time_s:g} and {self.rate:g}"
            )
        if self.preset not in list(Preset):
            raise ConfigError(f"unknown preset {self.preset!r}: use local, lan or wan")
        if self.ready and not self.node_command:
            raise ConfigError("--ready is the probe of --node-command, which is missing")
        for option, text in (("--node-command", self.node_command), ("--ready", self.ready)):
            _check_template(option, text)

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(f"n{number}" for number in range(1, self.nodes + 1))

    def command(self) -> str:
        """Return the command that runs the same plans again."""
        parts = ["quorate", "jepsen", "run"]
        for place, field in enumerate(fields(self)):
            value = getattr(self, field.name)
            if place < 6 or value != field.default:
                option = "--" + field.name.removesuffix("_s").replace("_", "-")
                text = f"{value:g}" if isinstance(value, float) else str(value)
                parts += [option] if value is True else [option, text]
        return shlex.join(parts)


def _check_template(option: str, text: str) -> None:
    try:
        shlex.split(text)
    except ValueError as error:
        raise ConfigError(f"{option}: {error}") from None
    if unknown := unknown_placeholders(text):
        known = ", ".join(f"{{{name}}}" for name in PLACEHOLDERS)
        raise ConfigError(f"{option}: there is no placeholder {{{unknown[0]}}}, only {known}")
