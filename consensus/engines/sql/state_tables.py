"""Tables for states that are made with the log, in the transaction that founds its cluster.

So all nodes agree whether the cluster began with them, and only the first node needs the right to create tables. The head of such
a log has the column `COLUMN`. The registry says what the tables are.

In PostgreSQL, the SQL of the views may have made the tables earlier. It marks them as `PREPARED`, and a founding takes them if they are unused.
"""

import logging
from dataclasses import dataclass

log = logging.getLogger("quorate.consensus")

COLUMN = "has_state_tables"
PREPARED = "Made by quorate states views, before the first node"  # the comment on quorate_fences
NAMES = "('quorate_fences', 'quorate_parts')"


@dataclass(slots=True)
class StateTables:
    """A founding runs `script`, unless such tables exist. After `open`, `founded` says whether the cluster's founding has.

    The tables refuse the ownerships of earlier eras, except those of a session that has resumed. `resumed` is the last era in which
    this node's session has, and that session's id. The fences of its ownerships are above that.
    """

    script: str = ""
    founded: bool = False
    resumed: tuple[int, int] = 0, 0

    def make_with(self, script: str) -> None:
        self.script = script

    def opened(self, where: str, *, has_column: bool, is_founder: bool) -> None:
        self.founded = has_column
        if self.script and is_founder and not has_column:
            log.warning(
                "the tables quorate_fences and quorate_parts in %s are older than this new cluster, so it leaves them alone, and "
                "every node keeps all states in memory. Give each cluster a schema or a file of its own. To continue with the "
                "states in those tables, pass the address as `states` too, and run `quorate accept-states`",
                where,
            )
