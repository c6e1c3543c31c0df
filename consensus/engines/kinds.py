"""Tells the engines' stores apart without loading them. A class that is not loaded has no instances."""

import sys
from typing import TYPE_CHECKING, TypeGuard

if TYPE_CHECKING:
    from .etcd.store import EtcdStore
    from .member.store import MemberStore
    from .raft.store import RaftStore


def is_replica(store: object) -> "TypeGuard[RaftStore]":
    return isinstance(
        store, getattr(sys.modules.get("quorate.consensus.engines.raft.store"), "RaftStore", ())
    )


def is_member(store: object) -> "TypeGuard[MemberStore]":
    return isinstance(
        store, getattr(sys.modules.get("quorate.consensus.engines.member.store"), "MemberStore", ())
    )


def is_etcd(store: object) -> "TypeGuard[EtcdStore]":
    return isinstance(
        store, getattr(sys.modules.get("quorate.consensus.engines.etcd.store"), "EtcdStore", ())
    )
