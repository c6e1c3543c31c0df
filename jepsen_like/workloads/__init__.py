"""Workloads: what the clients of a run do, and what must hold. `WORKLOADS` lists them; `base.py` has the base class."""

import importlib
from operator import attrgetter

from quorate.core import ConfigError

from .bank import BankWorkload
from .base import (
    WITNESS_S,
    PlannedOp,
    Skipped,
    Workload,
    carry_out,
    no_surprises,
    on_all,
    planned,
    probe,
)
from .context import Outcome, RunContext, SimContext
from .crowd import CrowdWorkload
from .durable import DurableWorkload
from .entities import EntitiesWorkload
from .groups import GroupsWorkload
from .handoff import HandoffWorkload
from .jobs import JobsWorkload
from .keyed import KeyedWorkload
from .memory import MemoryWorkload
from .messages import MessagesWorkload
from .operated import OperatedWorkload
from .partitioned import PartitionedWorkload
from .pools import PoolsWorkload
from .register import RegisterWorkload, StoreWorkload
from .registry import RegistryWorkload
from .shapes import ShapesWorkload
from .singletons import SingletonsWorkload
from .stores import StoresWorkload
from .streams import StreamsWorkload

WORKLOADS: dict[str, type[Workload]] = {
    workload.name: workload
    for workload in (
        RegistryWorkload,
        GroupsWorkload,
        SingletonsWorkload,
        HandoffWorkload,
        EntitiesWorkload,
        JobsWorkload,
        PartitionedWorkload,
        DurableWorkload,
        KeyedWorkload,
        StoresWorkload,
        BankWorkload,
        OperatedWorkload,
        ShapesWorkload,
        StreamsWorkload,
        PoolsWorkload,
        RegisterWorkload,
        StoreWorkload,
        MessagesWorkload,
        CrowdWorkload,
        MemoryWorkload,
    )
}

CONTROLS = {
    "etcd": "quorate.jepsen_like.real.controls.etcd:EtcdControl",
    "erlang-global": "quorate.jepsen_like.real.controls.erlang:GlobalControl",
    "pysyncobj": "quorate.jepsen_like.real.controls.pysyncobj:PySyncObjControl",
}
"""Workloads that test other systems, on real processes only. They import this package, so they are loaded on demand."""


def find_workload(name: str) -> type[Workload]:
    """Return one of `WORKLOADS` or `CONTROLS`, or a class such as `shop.tests.faults:Orders`. Raises `ConfigError`."""
    if name in WORKLOADS:
        return WORKLOADS[name]
    module, colon, path = CONTROLS.get(name, name).partition(":")
    if not (module and colon and path):
        raise ConfigError(
            f"unknown workload {name!r}: use {', '.join([*WORKLOADS, *CONTROLS])}, or module:Class"
        )
    try:
        found = attrgetter(path)(importlib.import_module(module))
    except (ImportError, AttributeError) as error:
        raise ConfigError(f"cannot load the workload {name!r}:  {error}") from error
    if not (isinstance(found, type) and issubclass(found, Workload)):
        raise ConfigError(f"{name} is not a workload: it must be a subclass of quorate.jepsen_like.Workload")
    return found


__all__ = [
    "CONTROLS",
    "WITNESS_S",
    "WORKLOADS",
    "BankWorkload",
    "CrowdWorkload",
    "DurableWorkload",
    "EntitiesWorkload",
    "GroupsWorkload",
    "HandoffWorkload",
    "JobsWorkload",
    "MemoryWorkload",
    "MessagesWorkload",
    "OperatedWorkload",
    "Outcome",
    "PartitionedWorkload",
    "PlannedOp",
    "PoolsWorkload",
    "RegisterWorkload",
    "RegistryWorkload",
    "RunContext",
    "ShapesWorkload",
    "SimContext",
    "SingletonsWorkload",
    "Skipped",
    "StoreWorkload",
    "StoresWorkload",
    "StreamsWorkload",
    "Workload",
    "carry_out",
    "find_workload",
    "no_surprises",
    "on_all",
    "planned",
    "probe",
]
