"""Refuses a job that may be an earlier one under another name, because old and new nodes would both run it.

This is the rule of `new_classes.py`, for functions with `@cron` or `@every` and without `name=`.
"""

from ast import literal_eval
from collections.abc import Sequence

from quorate.consensus import Store
from quorate.core import ConfigError, Exports
from quorate.registry.description import description_of

from .declarations import Declaration, given_name
from .keys import WANTS, encode_name
from .new_classes import SHOWN


def refusal_of_new_job(
    store: Store, exports: Exports, own: Declaration, earlier: Sequence[Declaration]
) -> ConfigError | None:
    """`own` describes the `exports`. `earlier` are the stored declarations."""

    def exists(name: object) -> bool:
        return store.peek(WANTS + encode_name(name)).value is not None

    unnamed = set(own.unnamed_jobs()).difference(*(version.classes for version in earlier))
    names = (given_name(kind) for kind in exports.servers().values() if not description_of(kind).is_named)
    new = [name for name in names if repr(name) in unnamed and not exists(name)]
    if not new:
        return None
    others = {name for version in earlier for name in version.unnamed_jobs()} - own.classes.keys()
    left = [name for name in map(literal_eval, sorted(others)) if exists(name)][:SHOWN]
    if not left:
        return None
    return ConfigError(
        f"the job {new[0]} is new to the cluster, which has the job {' and '.join(left)}, and this node exports no job of that name. "
        f"A renamed job would run twice, so the node is refused, and nothing was changed. If you have renamed or moved it, add "
        f"{' or '.join(f'name={one!r}' for one in left)} to its decorator. If it is a new job, add name={new[0]!r}"
    )
