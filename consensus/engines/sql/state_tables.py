"""Tables for states that are made with the log, in the transaction that founds its cluster.

So all nodes agree whether the cluster began with them, and only the first node needs the right to create tables. The head of such
a log has the column `COLUMN`. `quorate/durable/stores/` reads and writes the tables.

In PostgreSQL, the SQL of the views may have made the tables earlier. It marks them as `PREPARED`, and a founding takes them if they are unused.
"""

import logging
from dataclasses import dataclass

log = logging.getLogger("quorate.consensus")

COLUMN = "has_state_tables"
PREPARED = "Made by quorate states views, before the first node"  # the comment on quorate_fences
NAMES = "('quorate_fences', 'quorate_parts')"

SQLITE_CREATION = """
CREATE TABLE IF NOT EXISTS quorate_fences (owner BLOB PRIMARY KEY, fence TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS quorate_parts (
    owner BLOB, key BLOB, part BLOB, value BLOB NOT NULL, PRIMARY KEY (owner, key, part)
)
"""
# Logical replication needs primary keys, and an index of hashes cannot be one. So each table gets a column for that alone. Earlier
# versions go on working, because it comes last and has a default.
PRIMARY_KEY = "ADD id uuid PRIMARY KEY DEFAULT gen_random_uuid()"
IN_SCHEMA = """
SELECT relname FROM pg_class WHERE relname IN ('quorate_fences', 'quorate_parts')
AND relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = $1)
"""
# Names may be longer than an entry of an index, so their hashes are indexed. The lock keeps nodes that begin together apart.
# If only some of this exists, a restore is making the rest.
POSTGRES_CREATION = f"""
SELECT pg_advisory_xact_lock(hashtext('quorate_parts'));
DO $$ BEGIN
    IF EXISTS ({IN_SCHEMA.replace("$1", "current_schema()")}) THEN RETURN; END IF;
    CREATE TABLE quorate_fences (owner bytea NOT NULL, fence text COLLATE "C" NOT NULL);
    CREATE TABLE quorate_parts (owner bytea NOT NULL, key bytea NOT NULL, part bytea NOT NULL, value bytea NOT NULL);
    ALTER TABLE quorate_fences {PRIMARY_KEY};
    ALTER TABLE quorate_parts {PRIMARY_KEY};
    CREATE UNIQUE INDEX quorate_fences_index ON quorate_fences (sha256(owner));
    CREATE UNIQUE INDEX quorate_parts_index ON quorate_parts (sha256(owner), sha256(key), sha256(part));
END $$
"""


@dataclass(slots=True)
class StateTables:
    """A founding makes the tables if they `are_wanted`, and do not exist. After `open`, `founded` says whether the cluster's founding has.

    The tables refuse the ownerships of earlier eras, except those of a session that has resumed. `resumed` is the last era in which
    this node's session has, and that session's id. The fences of its ownerships are above that.
    """

    are_wanted: bool = False
    founded: bool = False
    resumed: tuple[int, int] = 0, 0

    def opened(self, where: str, *, has_column: bool, is_founder: bool) -> None:
        self.founded = has_column
        if self.are_wanted and is_founder and not has_column:
            log.warning(
                "the tables quorate_fences and quorate_parts in %s are older than this new cluster, so it leaves them alone, and "
                "every node keeps all states in memory. Give each cluster a schema or a file of its own. To continue with the "
                "states in those tables, pass the address as `states` too, and run `quorate accept-states`",
                where,
            )
