"""The nodes of a cluster, as the store knows them: a record per node, which ends with its session."""

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from quorate.consensus import Event, KeyValue, Store, Watch
from quorate.core import Codec, ConfigError, DecodeError, NodeName
from quorate.core.values.address import is_loopback, parse_seed
from quorate.registry import MEMBERS, Labels, decode_member
from quorate.registry.records.members import member_key

log = logging.getLogger("quorate.node")

LABELS_LIMIT = 64  # roles, and as many tags
LABEL_LIMIT = 255  # characters


@dataclass(frozen=True, slots=True)
class Member:
    """A node with a session. `node` is its name, with its address. `creation` identifies its start.

    While it is `draining`, it gets no singletons, and gives away those that it has. While it is `cordoned`, it keeps them.
    While it is `isolated`, the nodes that serve cannot reach it, and it gives away the objects that others call.
    `library` is its version of Quorate. The other fields are the arguments of its `Node`.
    """

    node: str
    creation: int
    weight: float
    draining: bool
    tags: Mapping[str, str] = field(default_factory=dict)
    roles: frozenset[str] = frozenset()
    zone: str = ""
    version: str = ""
    cordoned: bool = False
    library: str = field(default="", compare=False)
    isolated: bool = False


class Members:
    """Reads the records of one cluster."""

    def __init__(self, store: Store, codec: Codec) -> None:
        self._store = store
        self._codec = codec

    def now(self) -> list[Member]:
        """All members as this node last knew, by name."""
        found = [self._read(item) for item in self._store.peek_range(MEMBERS).value]
        return sorted((member for member in found if member is not None), key=lambda member: member.node)

    def names(self) -> list[str]:
        """The names of `now`, without the time to decode the records."""
        return [
            item.key[len(MEMBERS) :].decode(errors="replace")
            for item in self._store.peek_range(MEMBERS).value
        ]

    def get(self, node: str) -> Member | None:
        """The member with this name, as this node last knew."""
        return self._read(self._store.peek(member_key(node)).value)

    def monitor(self, callback: Callable[[Member | None, Member | None], object]) -> Watch:
        """Call `callback(before, now)` for each change. `before` is None for a new member, `now` for one that is gone."""

        def changed(events: Sequence[Event]) -> None:
            for event in events:
                before, now = self._read(event.before), self._read(event.now)
                if before != now:
                    callback(before, now)

        return self._store.watch(MEMBERS, changed)

    def _read(self, item: KeyValue | None) -> Member | None:
        if item is None:
            return None
        try:
            record = decode_member(self._codec, item)
        except DecodeError as error:
            log.error("cannot decode the record %r, so it is ignored: %s", item.key, error)
            return None
        labels = record.labels
        return Member(
            record.node,
            record.creation,
            record.weight,
            record.draining,
            dict(labels.tags),
            frozenset(labels.roles),
            labels.zone,
            labels.version,
            record.cordoned,
            record.library,
            record.isolated,
        )


def warn_of_loopback(name: str, contacts: Sequence[str]) -> None:
    """Warn if a node that runs singletons has a loopback name, although the rest of the cluster is on other machines."""
    others = [parse_seed(contact)[0].host for contact in contacts if contact != name]
    if others and is_loopback(NodeName.parse(name, own=True).host) and not any(map(is_loopback, others)):
        log.warning(
            "%s: nodes on other machines cannot reach the singletons that run here, because this node's name has a loopback "
            "address. Put an address that they can reach into the name, or run no singletons here (weight 0)",
            name,
        )


def checked_labels(roles: Collection[str], zone: str, version: str, tags: Mapping[str, str]) -> Labels:
    """Return these arguments of a node for its record. Raises `ConfigError`."""
    if isinstance(roles, str):
        raise ConfigError(f"roles must be a list, not one string: use roles={[roles]}")
    if not isinstance(roles, Collection):
        raise ConfigError(f"roles must be a list, not {roles!r:.300}")
    if not isinstance(tags, Mapping):
        raise ConfigError(f"tags must be a dict, not {tags!r:.300}")
    texts = {"a role": roles, "the zone": [zone], "the version": [version], "a tag": [*tags, *tags.values()]}
    for what, parts in texts.items():
        for part in parts:
            if not isinstance(part, str) or len(part) > LABEL_LIMIT or not part.isprintable():
                raise ConfigError(
                    f"{what} must be a str of at most {LABEL_LIMIT} printable characters, not {part!r:.300}"
                )
    for what, count in (("roles", len(roles)), ("tags", len(tags))):
        if count > LABELS_LIMIT:
            raise ConfigError(f"a node has at most {LABELS_LIMIT} {what}, not {count}")
    return Labels(tuple(sorted(set(roles))), zone, version, tuple(sorted(tags.items())))
