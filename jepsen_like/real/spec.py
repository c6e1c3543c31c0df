"""What a real run is to do."""

import shlex
from dataclasses import dataclass, field, fields
from pathlib import Path

from quorate.configuration.config import require_grace
from quorate.core import ConfigError
from quorate.core.errors import cited
from quorate.jepsen_like.runs.spec import require_fault_length
from quorate.jepsen_like.workloads import Workload, find_workload
from quorate.presets import GRACE_S, Preset

from .attach.attachment import Attachment, read_attachment
from .layout import PLACEHOLDERS, unknown_placeholders
from .stores import require_engine

NODES_LIMIT = 25


@dataclass(frozen=True, slots=True)
class RealSpec:
    """A run on real processes. The fields are the options of `quorate jepsen run`. Raises `ConfigError`.

    The seed decides the plans of faults and operations, but not what the processes make of them. The last `spares` of the
    nodes have no vote at first. `node_command` is a program to run on each machine, and `ready` its readiness probe.
    The run lasts until each group of faults has had its turn, or with `each_kind` each kind.
    `attach` is the file of a cluster that already runs. It decides `nodes` and `network`.
    `store` is the name of an engine, whose servers the harness starts itself.
    `fault_time_s` is the length of each fault. With `require_hooks`, a hook that never ran makes the run unknown.
    `grace_s` and `lossless_store` are those of each `Node`. If a grace is given, some faults last for up to twice the grace.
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
    attach: str = ""
    store: str = "raft"
    fault_time_s: float | None = None
    require_hooks: bool = False
    grace_s: float | None = None
    lossless_store: bool = False
    attachment: Attachment | None = field(default=None, init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        require_fault_length(self.fault_time_s)
        if self.require_hooks and not self.is_users:
            raise ConfigError("--require-hooks is for your own workload: add --workload module:Class")
        self._check_store()
        self._check_grace()
        if self.attach:
            self._attach()
        elif self.network == "attach":
            raise ConfigError("--network attach needs --attach FILE, which names the nodes and the hooks")
        if find_workload(self.workload).simulated_only:
            raise ConfigError(
                f"the workload {self.workload} runs only in the simulation: use `quorate jepsen sim`"
            )
        if why := find_workload(self.workload).unavailable():
            raise ConfigError(f"the workload {self.workload} cannot run: {why}")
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

    def _check_store(self) -> None:
        require_engine(self.store)
        if self.store == "raft":
            return
        if self._tests_another_program():
            raise ConfigError("--store is for the harness's own nodes, but this run tests another program")
        if self.spares:
            raise ConfigError(f"a run with --store {self.store} changes no voters: leave out --spares")

    def _check_grace(self) -> None:
        require_grace(GRACE_S if self.grace_s is None else self.grace_s, self.lossless_store)
        if (self.grace_s is not None or self.lossless_store) and self._tests_another_program():
            raise ConfigError("--grace-s is for the harness's own nodes, but this run tests another program")

    def _tests_another_program(self) -> bool:
        return (
            bool(self.attach or self.node_command)
            or find_workload(self.workload).command is not Workload.command
        )

    def _attach(self) -> None:
        if self.network not in ("auto", "attach") or self.spares or self.node_command:
            raise ConfigError(
                "with --attach, the cluster already runs: leave out --network, --spares and --node-command"
            )
        attachment, workload = read_attachment(Path(self.attach)), find_workload(self.workload)
        if workload.needs_node:
            if not attachment.client_host or not all(node.name for node in attachment.nodes.values()):
                raise ConfigError(
                    f"the clients of {self.workload} join the cluster, so {self.attach} needs a name for each node, "
                    "and a host in [clients] at which the nodes reach this computer"
                )
        elif workload.leaves == "fixed keys":
            raise ConfigError(
                f"{self.workload} could take the data of an earlier run for errors: set its attribute `leaves` "
                f"(see {cited('harness#what-a-run-writes')})"
            )
        for name, value in (
            ("attachment", attachment),
            ("nodes", len(attachment.nodes)),
            ("network", "attach"),
        ):
            object.__setattr__(self, name, value)

    @property
    def names(self) -> tuple[str, ...]:
        if self.attachment is not None:
            return tuple(self.attachment.nodes)
        return tuple(f"n{number}" for number in range(1, self.nodes + 1))

    @property
    def is_users(self) -> bool:
        """Whether the workload is a user's own."""
        return ":" in self.workload

    def command(self) -> str:
        """Return the command that runs the same plans again."""
        parts = ["quorate", "jepsen", "run"]
        for place, one in enumerate(fields(self)):
            value = getattr(self, one.name)
            if one.init and (place < 6 or value != one.default):
                name = one.name if one.name == "grace_s" else one.name.removesuffix("_s")
                option = "--" + name.replace("_", "-")
                text = f"{value:g}" if isinstance(value, float) else str(value)
                parts += [option] if value is True else [option, text]
        return shlex.join(parts)


def _check_template(option: str, text: str) -> None:
    if text.isspace():
        raise ConfigError(f"{option} is empty")
    try:
        shlex.split(text)
    except ValueError as error:
        raise ConfigError(f"{option}: {error}") from None
    if unknown := unknown_placeholders(text):
        known = ", ".join(f"{{{name}}}" for name in PLACEHOLDERS)
        raise ConfigError(f"{option}: there is no placeholder {{{unknown[0]}}}, only {known}")
