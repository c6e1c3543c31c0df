"""Global names for processes, and singletons that the cluster keeps running on one node at a time."""

from .entities.durable import Durable
from .entities.only_one import only_one
from .entities.schedule import cron, every
from .entities.singleton import Parked, Singleton, factory
from .entities.stored_state import StoredState, Table
from .entities.versions import Versioned
from .errors import (
    ClaimLost,
    DoesNotStart,
    NameTaken,
    NotASingleton,
    NotLocal,
    RegistryError,
    SingletonConflict,
    SingletonError,
    StaleFence,
    StateUnavailable,
)
from .names.claim import Claim, ClaimRegained
from .names.listing import Listed, names_page
from .names.registration import Entry, Name
from .names.registry import Registry
from .records.keys import MEMBERS, encode_name
from .records.members import Labels, Where, decode_member
from .records.statuses import DrainReport, SingletonStatus
from .routing.router import idempotent
from .singletons.context import HostConfig
from .singletons.service import Singletons
from .states.address import state_store
from .states.port import Fence, StateStore

__all__ = [
    "MEMBERS",
    "Claim",
    "ClaimLost",
    "ClaimRegained",
    "DoesNotStart",
    "DrainReport",
    "Durable",
    "Entry",
    "Fence",
    "HostConfig",
    "Labels",
    "Listed",
    "Name",
    "NameTaken",
    "NotASingleton",
    "NotLocal",
    "Parked",
    "Registry",
    "RegistryError",
    "Singleton",
    "SingletonConflict",
    "SingletonError",
    "SingletonStatus",
    "Singletons",
    "StaleFence",
    "StateStore",
    "StateUnavailable",
    "StoredState",
    "Table",
    "Versioned",
    "Where",
    "cron",
    "decode_member",
    "encode_name",
    "every",
    "factory",
    "idempotent",
    "names_page",
    "only_one",
    "state_store",
]
