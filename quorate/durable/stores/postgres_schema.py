"""The tables of states in PostgreSQL, which belong to the stored format, and the statements on them.

A restore makes a table's index after it has loaded the rows, so the indexes show that the tables are complete. A read looks for
them, and a write needs them for its `ON CONFLICT`.

Each statement names its schema, because a pooler keeps no search path.
"""

from functools import lru_cache

from quorate.consensus.engines.sql.postgres_schema import DURABLY
from quorate.consensus.engines.sql.state_tables import IN_SCHEMA, PRIMARY_KEY

WITHOUT_IDENTITY = f"""{IN_SCHEMA} AND relreplident = 'd'
AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = pg_class.oid AND indisprimary)
"""
REWRITE_BYTES = 32 * 1024 * 1024  # of a table with its indexes; all writes wait while it is rewritten
# One statement, so a paused node holds no lock. It is for one table, because reads and writes lock the two in opposite orders.
# A node that comes second locks nothing. A table is not rewritten if it is large, or if it may have subscribers, which would stop
# at an unknown column. Its whole rows identify it then.
MIGRATION = f"""
DO $$ DECLARE one name; BEGIN
    SET LOCAL lock_timeout = '2s';
    FOREACH one IN ARRAY ARRAY({WITHOUT_IDENTITY.replace("$1", "current_schema()")} AND relname = '{{table}}') LOOP
        LOCK {{table}};
        IF pg_total_relation_size(one::regclass) > {REWRITE_BYTES} OR pg_relation_size(one::regclass) > 0 AND EXISTS (
            SELECT FROM pg_publication_tables WHERE tablename = one AND schemaname = ANY (current_schemas(false))
        ) THEN
            EXECUTE format('ALTER TABLE %I REPLICA IDENTITY FULL', one);
        ELSE
            EXECUTE format('ALTER TABLE %I {PRIMARY_KEY}', one);
        END IF;
    END LOOP;
END $$
"""
WITH_FULL_IDENTITY = f"{IN_SCHEMA} AND relname = $2 AND relreplident = 'f'"

# $1 is the schema. The catalog is read with the snapshot of the rows.
COMPLETE = """
SELECT count(*) = 2 AS complete FROM pg_class WHERE relname IN ('quorate_fences_index', 'quorate_parts_index')
AND relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = $1)
"""
# The name of a WAL file begins with the timeline. The control file has that only after the next checkpoint.
TIMELINE = (
    "(SELECT CASE WHEN pg_is_in_recovery() THEN '' ELSE left(pg_walfile_name(pg_current_wal_lsn()), 8) END)"
)
NO_TIMELINE = "''"
# See `losses.py`. A restored table has another oid, and a promoted standby has another timeline.
_HISTORY = """substr(sha256(
    textsend({timeline}) || oidsend({fences})
    || (SELECT oidsend(oid) FROM pg_database WHERE datname = current_database())
), 1, 6)"""
FENCES = "SELECT owner, fence FROM {schema}.quorate_fences"
# One statement has one snapshot, of one server. A row without a part has the fence, and a key of NULL asks only for that.
STATES = """
SELECT place, part, value FROM unnest((SELECT $2::bytea[]), (SELECT $3::bytea[])) WITH ORDINALITY AS given (owner, key, place),
LATERAL (
    SELECT NULL, convert_to(fence, 'UTF8') FROM {schema}.quorate_fences WHERE sha256(owner) = sha256(given.owner)
    UNION ALL SELECT part, value FROM {schema}.quorate_parts
    WHERE given.key IS NOT NULL AND sha256(owner) = sha256(given.owner) AND sha256(key) = sha256(given.key) OFFSET 0
) AS stored (part, value)
"""
# One step in the index for each key, however many parts it has. $3 is the hash of the last key that was listed.
KEYS = """
WITH RECURSIVE found (key) AS (
    (SELECT key FROM {schema}.quorate_parts WHERE sha256(owner) = sha256($2) AND sha256(key) > $3 ORDER BY sha256(key) LIMIT 1)
    UNION ALL SELECT (
        SELECT next.key FROM {schema}.quorate_parts AS next
        WHERE sha256(owner) = sha256($2) AND sha256(next.key) > sha256(found.key) ORDER BY sha256(next.key) LIMIT 1
    ) FROM found WHERE key IS NOT NULL
)
SELECT ARRAY(SELECT key FROM found WHERE key IS NOT NULL LIMIT $4)
"""

# The owners are $1 to $3, and each change names its owner by its place there. A fence that another transaction has locked is left out,
# so two batches cannot deadlock. So is one that has changed since the snapshot, which has another ctid. A locked part cannot be left
# out like that, so it fails the statement after a short wait. That limit is set before the owners are read, and so before any row is locked.
# The look-ups are subqueries, because a join could hash all rows. So are the arrays: if the server knew their sizes, it would plan each
# small batch anew. The first line locks the tables in the order of `pg_restore --clean`, so that the two do not deadlock.
# The values are joined in $9, and the size -1 deletes a part. The arrays come as text, because asyncpg examines each element of an array in Python.
_WRITE = f"""
WITH first AS (SELECT FROM {{schema}}.quorate_parts), given AS (
    SELECT * FROM unnest(
        (SELECT string_to_array($1, ',')::bytea[] FROM set_config('lock_timeout', '50ms', true)),
        (SELECT string_to_array($2, ',')), (SELECT string_to_array($3, ','))
    ) WITH ORDINALITY AS given (owner, fence, since, place)
), allowed AS MATERIALIZED (SELECT * FROM given WHERE {{condition}}), locked AS MATERIALIZED (
    SELECT * FROM allowed AS given, LATERAL (
        SELECT ctid AS found FROM {{schema}}.quorate_fences WHERE owner = given.owner AND sha256(owner) = sha256(given.owner)
        AND (fence BETWEEN given.since AND given.fence) IS TRUE {{in_history}} FOR UPDATE SKIP LOCKED
    ) AS stored
), raised AS (
    UPDATE {{schema}}.quorate_fences SET fence = locked.fence FROM locked WHERE ctid = found RETURNING place, locked.owner
), changes AS (
    SELECT owner, key, part, substr((SELECT $9::bytea), start, nullif(size, -1)) AS value FROM raised JOIN unnest(
        (SELECT string_to_array($4, ',')::bigint[]), (SELECT string_to_array($5, ',')::bytea[]),
        (SELECT string_to_array($6, ',')::bytea[]), (SELECT string_to_array($7, ',')::int[]), (SELECT string_to_array($8, ',')::int[])
    ) AS given (place, key, part, size, start) USING (place)
), written AS (
    INSERT INTO {{schema}}.quorate_parts SELECT * FROM changes WHERE value IS NOT NULL
    ON CONFLICT (sha256(owner), sha256(key), sha256(part)) DO UPDATE SET value = excluded.value
) {{more}}
SELECT ARRAY(SELECT place FROM raised {{added}}), {DURABLY}
"""
# One owner's new values, without arrays, for a fraction of the work. With one fence it cannot deadlock, so it may wait briefly for that.
_LONE_WRITE = f"""
WITH first AS (SELECT FROM {{schema}}.quorate_parts), allowed AS (
    SELECT WHERE set_config('lock_timeout', '50ms', true) IS NOT NULL AND {{condition}}
), raised AS (
    UPDATE {{schema}}.quorate_fences SET fence = $2 WHERE owner = $1 AND sha256(owner) = sha256($1)
    AND (fence BETWEEN $3 AND $2) IS TRUE {{in_history}} AND EXISTS (SELECT FROM allowed) RETURNING owner
)
INSERT INTO {{schema}}.quorate_parts SELECT * FROM raised, (VALUES {{values}}) AS changes
ON CONFLICT (sha256(owner), sha256(key), sha256(part)) DO UPDATE SET value = excluded.value RETURNING {DURABLY}
"""
DELETIONS = """, deleted AS (
    DELETE FROM {schema}.quorate_parts WHERE ctid = ANY (ARRAY(
        SELECT (
            SELECT ctid FROM {schema}.quorate_parts WHERE key = changes.key AND part = changes.part
            AND sha256(owner) = sha256(changes.owner) AND sha256(key) = sha256(changes.key) AND sha256(part) = sha256(changes.part)
        ) FROM changes WHERE value IS NULL
    ))
)"""
# Deletes all states of the only owner.
ERASURE = """, erased AS (
    DELETE FROM {schema}.quorate_parts WHERE sha256(owner) = (SELECT sha256(owner) FROM raised)
)"""
# Adds the owners that are unknown. They have no changes.
ADDITIONS = """, added AS (
    INSERT INTO {schema}.quorate_fences SELECT owner, fence FROM given
    WHERE (SELECT true FROM {schema}.quorate_fences WHERE sha256(owner) = sha256(given.owner)) IS NULL
    ON CONFLICT (sha256(owner)) DO NOTHING RETURNING owner
)"""


@lru_cache
def reading(schema: str, timeline: str, query: str) -> str:
    """A query that runs only on complete tables. It has at least one row, and its first column is their history, or else NULL."""
    rows = f"SELECT * FROM ({query.format(schema=schema)}) AS rows WHERE complete OFFSET 0"
    history = _HISTORY.format(timeline=timeline, fences="to_regclass(quote_ident($1) || '.quorate_fences')")
    first = f"CASE WHEN complete THEN (SELECT {history}) END"
    return f"SELECT {first}, rows.* FROM ({COMPLETE}) AS tables LEFT JOIN LATERAL ({rows}) AS rows ON true"


@lru_cache
def writing(schema: str, condition: str, timeline: str, history: bytes, *more: str) -> str:
    """The statement for all writes, with `DELETIONS`, `ERASURE` or `ADDITIONS`. It returns the places of those that it has stored."""
    added = "UNION ALL SELECT place FROM added JOIN given USING (owner)" if ADDITIONS in more else ""
    condition = "true" if more == (ADDITIONS,) else _filled(condition, schema, "fence")
    return _WRITE.format(
        schema=schema,
        condition=condition,
        more="".join(more).format(schema=schema),
        added=added,
        in_history=_in(timeline, history),
    )


@lru_cache
def writing_alone(schema: str, condition: str, timeline: str, history: bytes, parts: int) -> str:
    """It takes the owner, the fence and `since`, and then the key, the name and the value of each part. It has rows if it has stored them."""
    values = ", ".join(
        f"(${at}::bytea, ${at + 1}::bytea, ${at + 2}::bytea)" for at in range(4, 4 + 3 * parts, 3)
    )
    return _LONE_WRITE.format(
        schema=schema,
        condition=_filled(condition, schema, "$2"),
        values=values,
        in_history=_in(timeline, history),
    )


def _in(timeline: str, history: bytes) -> str:
    present = _HISTORY.format(timeline=timeline, fences="tableoid")
    return f"AND {present} = decode('{history.hex()}', 'hex')" if history else ""


def _filled(condition: str, schema: str, fence: str) -> str:
    return condition.format(schema=schema, ownership=f"split_part({fence}, '.', 2)::bigint")
