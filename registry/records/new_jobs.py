"""Refuses a job that may be an earlier one under another name, because old and new nodes would both run it.

This is the rule of `new_classes.py`, for functions with `@cron` or `@every` and without `name=`.
"""

from ast import literal_eval
from collections.abc import Sequence

from quorate.consensus import Store
from quorate.core import ConfigError

from .declarations import Declaration
from .keys import WANTS, encode_name
from .new_classes import SHOWN


def refusal_of_new_job(store: Store, own: Declaration, earlier: Sequence[Declaration]) -> ConfigError | None:
    """`own` describes the exports of this node. `earlier` are the stored declarations, the oldest first."""

    def exists(name: object) -> bool:
        return store.peek(WANTS + encode_name(name)).value is not None

    latest = {name: version for version in earlier for name in version.classes}
    undeclared = [name for name in own.unnamed_jobs() if name not in latest]
    others = [
        name for name in sorted(latest.keys() - own.classes.keys()) if name in latest[name].unnamed_jobs()
    ]
    new = [name for name in map(literal_eval, undeclared) if not exists(name)]
    left = [name for name in map(literal_eval, others) if exists(name)][:SHOWN]
    if not (new and left):
        return None
    return ConfigError(
        f"the job {new[0]} is new to the cluster, which has the job {' and '.join(left)}, and this node exports no job of that name. "
        f"A renamed job would run twice, so the node is refused, and nothing was changed. If you have renamed or moved it, add "
        f"{' or '.join(f'name={one!r}' for one in left)} to its decorator. If it is a new job, add name={new[0]!r}"
    )
