"""Global names for processes, and singletons that the cluster keeps running on one node at a time."""

from .entities.only_one import only_one
from .entities.schedule import cron, every
from .entities.singleton import Parked, Singleton, factory
from .errors import (
    ClaimLost,
    DoesNotStart,
    NameTaken,
    NotASingleton,
    NotLocal,
    RegistryError,
    SingletonConflict,
    SingletonError,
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

__all__ = [
    "MEMBERS",
    "Claim",
    "ClaimLost",
    "ClaimRegained",
    "DoesNotStart",
    "DrainReport",
    "Entry",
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
    "Where",
    "cron",
    "decode_member",
    "encode_name",
    "every",
    "factory",
    "idempotent",
    "names_page",
    "only_one",
]
