"""Decides which figures are alarming. The rows show these in red, and the sentence at the top names them. Pure.

The limits of nodes are those of the alerts in `deploy/monitoring/alerts.yaml`.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

SLOW_S = 0.25
SKEW_S = 1.0
OVERDUE_S = 60.0  # of a save
BEHIND = 1000  # entries
FREE_BYTES = 512 << 20  # besides the room for two snapshots
MAILBOX = 100  # messages
LOOP_SHARE = 0.5

Row = Mapping[str, Any]

_RULES: dict[str, tuple[str, Callable[[Any, Row], object]]] = {
    "loop_delay_s": ("a slow event loop on {}", lambda value, _: value > SLOW_S),
    "fsync_p99_s": ("a slow disk on {}", lambda value, _: value > SLOW_S),
    "free_disk_bytes": (
        "little free disk on {}",
        lambda value, row: value < FREE_BYTES + 2 * (row["snapshot_bytes"] or 0),
    ),
    "oldest_unsaved_s": ("overdue saves on {}", lambda _, row: row["save_overdue_s"] > OVERDUE_S),
    "skew_s": ("clock skew on {}", lambda value, _: abs(value) > SKEW_S),
    # Nodes answer at different moments, so in a busy cluster one that is ready may seem to be far behind.
    "behind": ("{} far behind", lambda value, row: value >= BEHIND and row["problem"]),
    "mailbox": ("a long mailbox in {}", lambda value, _: value >= MAILBOX),
    "loop_share": ("the event loop mostly busy with {}", lambda value, _: value >= LOOP_SHARE),
}


def judged(row: Row) -> dict[str, Any]:
    """Return the row of a node, singleton or process with `alarms`: the fields whose values are alarming."""
    alarms = [
        field for field, (_, rule) in _RULES.items() if row.get(field) is not None and rule(row[field], row)
    ]
    return {**row, "alarms": alarms}


def phrases(rows: Iterable[tuple[str, Row]], listed: Callable[[list[str]], str]) -> list[str]:
    """Put the alarms of rows into words. Each row comes with its name, and `listed` joins names."""
    names: dict[str, list[str]] = {field: [] for field in _RULES}
    for name, row in rows:
        for field in row["alarms"]:
            names[field].append(name)
    return [_RULES[field][0].format(listed(some)) for field, some in names.items() if some]
