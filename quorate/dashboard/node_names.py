"""The short names of nodes. Nodes of the same application are named alike. Pure."""

from collections.abc import Collection, Mapping
from functools import lru_cache


def short_names(nodes: Collection[str]) -> dict[str, str]:
    """For each node, the shortest form of its name that tells all nodes of its application apart."""
    by_app: dict[str, list[str]] = {}
    for node in nodes:
        by_app.setdefault(_parts(node)[0], []).append(node)
    found: dict[str, str] = {}
    for twins in by_app.values():
        forms = zip(*(_forms(node, alone=len(by_app) == 1) for node in twins), strict=True)
        found |= zip(twins, next(form for form in forms if len({*form}) == len(twins)), strict=True)
    return {node: found[node] for node in nodes}


def node_called(text: str, names: Mapping[str, str]) -> str | None:
    """The only node with this name, short name, machine or address. `names` is the result of `short_names`."""
    found = [node for node, short in names.items() if text in (node, short)]
    found = found or [node for node in names if text in _parts(node)]
    return found[0] if text and len(found) == 1 else None


def _forms(node: str, *, alone: bool) -> tuple[str, ...]:
    """From short to long. If the application is `alone` in the cluster, its name tells nothing."""
    app, machine, address = _parts(node)
    if alone:
        return app, machine, address, node
    return app, f"{app}@{machine}", f"{app}:{address.rpartition(':')[2]}", node


@lru_cache(maxsize=4096)
def _parts(node: str) -> tuple[str, str, str]:
    """The application, the machine without its domain, and the address."""
    app, _, address = node.partition("@")
    host = address.rpartition(":")[0] or address
    return app, host.partition(".")[0] if host[:1].isalpha() else host, address
