"""The tables and routines of the log in PostgreSQL. Both belong to the stored format.

Each write is a procedure, because only a procedure can choose its isolation level and commit within one statement.
A routine gets its schema as an argument, so a schema can be renamed.

While a transaction of the application holds back vacuum, old versions of rows stay. So no row is updated often: an append
only locks the head, the last row is `max(n)`, and each beat has a new key. Look-ups begin at the living end of an index.
"""

from collections.abc import Sequence
from typing import Any

from .port import FORMAT, READ_BYTES, READ_ROWS, TRIM_ROWS, Identity
from .state_tables import COLUMN, NAMES, PREPARED

TRIM_PARTS = 16  # of snapshots, that one call deletes
LOCK_TIMEOUT = "5s"  # a server does not notice that the client of a waiting statement has left
REVISION = 3  # of the routines. Within a format, all revisions have the same arguments and effects

_PATH = "coalesce(nullif($1::text[], '{}'), current_schemas(false)::text[])"
# NULL stands for the value at the login.
_PATH_AT_LOGIN = f"""
CASE WHEN set_config('role', NULL, true) || set_config('search_path', NULL, true) IS NOT NULL THEN {_PATH} END
"""
_FIND = """
SELECT wanted, c.oid IS NOT NULL
FROM unnest({path}) WITH ORDINALITY AS path (entry, place)
CROSS JOIN LATERAL coalesce(nullif(entry, '$user'), current_user::text) AS wanted
LEFT JOIN pg_namespace s ON nspname = wanted::name
LEFT JOIN pg_class c ON relnamespace = s.oid AND relname = $2
ORDER BY c.oid IS NULL, s.oid IS NULL, NOT has_schema_privilege(s.oid, 'USAGE'), entry = '$user' AND s.oid IS NULL, place LIMIT 1
"""
# Expressions that make this transaction's commit durable, and let the warning through that says otherwise.
DURABLY = """set_config('client_min_messages', 'warning', true),
        CASE WHEN current_setting('synchronous_commit') IN ('off', 'local')
        THEN set_config('synchronous_commit', 'on', true) END"""

_CLOCK_US = "(extract(epoch FROM clock_timestamp()) * 1000000)::bigint"
# A restored table has another oid. A database that was copied from a template has another one itself.
_SERVER_OF = """concat_ws(' ', (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
        (SELECT oid FROM pg_database WHERE datname = current_database()), {head})"""
_SERVER = _SERVER_OF.format(head="'quorate_head'::regclass::oid")
# True once all sessions of earlier servers have ended (`eras.py`). It locks the tables in the order of `_locks`.
ERA_IS_OPEN = f"""(SELECT era FROM {{schema}}.quorate_log ORDER BY n DESC LIMIT 1) = (
    SELECT era FROM {{schema}}.quorate_head WHERE one AND server = {_SERVER_OF.format(head="tableoid")}
)"""
ERA = "(SELECT era FROM {schema}.quorate_head WHERE one)"
_CURRENT = f"FROM quorate_head WHERE one AND format = {FORMAT} AND era = _era AND server = {_SERVER}"
# A plan that was made for a small table must remain good when the table is full of dead rows.
_PLANS = f"""set_config('search_path', quote_ident(_schema) || ', pg_temp', true),
        set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
        set_config('enable_sort', 'off', true), set_config('jit', 'off', true),
        set_config('plan_cache_mode', 'force_generic_plan', true), set_config('lock_timeout', '{LOCK_TIMEOUT}', true)"""

_TABLES = """
CREATE TABLE quorate_head (
    one boolean PRIMARY KEY CHECK (one), format integer NOT NULL, cluster bytea NOT NULL, cookie bytea NOT NULL,
    era bigint NOT NULL, server text NOT NULL,
    snapshot_n bigint NOT NULL, snapshot_token bigint NOT NULL, snapshot_bytes bigint NOT NULL
);
CREATE TABLE quorate_log (n bigint PRIMARY KEY, era bigint NOT NULL, mark bigint NOT NULL, batch bytea NOT NULL);
CREATE TABLE quorate_signs (session bigint, beat bigint, PRIMARY KEY (session, beat));
CREATE TABLE quorate_snapshots (n bigint, token bigint, part bigint, data bytea NOT NULL, PRIMARY KEY (n, token, part));
-- To shorten a file, vacuum would lock out all nodes.
ALTER TABLE quorate_log SET (vacuum_truncate = false);
ALTER TABLE quorate_signs SET (vacuum_truncate = false);
"""


def _locks(tables: str) -> str:
    """Locks tables in the order in which `pg_restore --clean` drops them, so that the two cannot deadlock."""
    names = ", ".join(f"quorate_{name}" for name in sorted(tables.split(), reverse=True))
    return f"LOCK {names} IN ACCESS SHARE MODE;"


# A restore makes the primary keys after it has loaded the rows, so they show that the tables are complete.
_READ = f"""
CREATE OR REPLACE FUNCTION quorate_read(_schema text, _after bigint, _sessions text) RETURNS TABLE (
    format integer, standby boolean, complete boolean, cluster bytea, era bigint, current boolean, clock_us bigint,
    last bigint, snapshot_n bigint, snapshot_token bigint, snapshot_bytes bigint, anchor bytea, rows bytea, beats bytea
) LANGUAGE plpgsql AS $body$
#variable_conflict use_column
-- revision {REVISION}
DECLARE _complete boolean;
BEGIN
    PERFORM {_PLANS};
    {_locks("head log signs")}
    _complete := to_regclass('quorate_log_pkey') IS NOT NULL AND to_regclass('quorate_signs_pkey') IS NOT NULL
        AND to_regclass('quorate_snapshots_pkey') IS NOT NULL;
    RETURN QUERY SELECT format, pg_is_in_recovery(), _complete, cluster, era, server = {_SERVER},
        {_CLOCK_US},
        (SELECT n FROM quorate_log ORDER BY n DESC LIMIT 1), snapshot_n, snapshot_token, snapshot_bytes,
        (SELECT int8send(era) || int8send(mark) FROM quorate_log WHERE n = _after),
        (SELECT string_agg(int8send(n) || int8send(era) || int8send(mark) || int4send(length(batch)) || batch, '') FROM (
            SELECT *, sum(length(batch)) OVER (ORDER BY n ROWS UNBOUNDED PRECEDING) - length(batch) AS before
            FROM quorate_log WHERE n > _after ORDER BY n LIMIT {READ_ROWS}
        ) AS next WHERE before < {READ_BYTES}),
        (SELECT string_agg(int8send(asked) || int8send(
            (SELECT beat FROM quorate_signs WHERE session = asked ORDER BY beat DESC LIMIT 1)
        ), '') FROM unnest(_sessions::bigint[]) AS asked)
    FROM quorate_head WHERE one;
END $body$;
"""


def _procedure(name: str, arguments: str, body: str, variables: str = "", *, commits: bool = True) -> str:
    """A procedure commits by itself, so that its locks wait for no further byte from the node.

    But a `statement_timeout` would end that commit's wait for a synchronous standby, and show a row that the standby lacks.
    With one, the commit is left to the protocol's Sync message, which is sent with the call and is not timed.

    Unless it `commits`, that is always so. This saves the empty transaction that follows a COMMIT. It suits only a call that
    is small enough to share one packet with its Sync.
    """
    commit = "IF current_setting('statement_timeout') = '0' THEN COMMIT; END IF;" if commits else ""
    return f"""
CREATE OR REPLACE PROCEDURE quorate_{name}(_schema text, {arguments}, INOUT _result bigint) LANGUAGE plpgsql AS $body$
DECLARE{variables}
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    PERFORM {_PLANS},
        {DURABLY};
    {body.strip()}
    {commit}
END $body$;
"""


_APPEND = f"""
    {_locks("head log")}
    -- The lock lasts until the commit, so rows become visible in order.
    PERFORM {_CURRENT} FOR UPDATE;
    IF NOT FOUND THEN RETURN; END IF;
    INSERT INTO quorate_log SELECT n + 1, _era, _mark, _batch FROM quorate_log ORDER BY n DESC LIMIT 1
    RETURNING n INTO _result;
"""
_SIGN = f"""
    {_locks("head signs")}
    PERFORM pg_advisory_xact_lock(hashint8extended(_session, 'quorate_signs'::regclass::bigint));
    PERFORM {_CURRENT};
    IF NOT FOUND THEN RETURN; END IF;
    -- Also a repeated beat is written, because only a write waits for a synchronous standby.
    SELECT beat INTO _result FROM quorate_signs WHERE session = _session ORDER BY beat DESC LIMIT 1;
    DELETE FROM quorate_signs WHERE session = _session AND beat = _result;
    INSERT INTO quorate_signs VALUES (_session, greatest(_beat, _result)) RETURNING beat INTO _result;
"""
_BEGIN_ERA = f"""
    UPDATE quorate_head SET era = _era, server = {_SERVER}
    WHERE one AND format = {FORMAT} AND era = _before;
"""
_PUT_PART = """
    INSERT INTO quorate_snapshots VALUES (_n, _token, _part, _data)
    ON CONFLICT (n, token, part) DO UPDATE SET data = excluded.data;
"""
_SET_SNAPSHOT = f"""
    PERFORM {_CURRENT} AND snapshot_n < _n FOR UPDATE;
    IF NOT FOUND THEN RETURN; END IF;
    UPDATE quorate_head SET snapshot_n = _n, snapshot_token = _token, snapshot_bytes = _bytes WHERE one;
    _result := _n;
"""
_TRIM = f"""
    {_locks("head log signs snapshots")}
    PERFORM {_CURRENT};
    IF NOT FOUND THEN RETURN; END IF;
    -- The last row stays, because it numbers the next. Bisection finds the first without visiting the deleted ones.
    SELECT least(n, _below) INTO _end FROM quorate_log ORDER BY n DESC LIMIT 1;
    _high := _end;
    WHILE _first < _high LOOP
        PERFORM FROM quorate_log WHERE n = (_first + _high) / 2;
        IF FOUND THEN _high := (_first + _high) / 2; ELSE _first := (_first + _high) / 2 + 1; END IF;
    END LOOP;
    DELETE FROM quorate_log WHERE n >= _first AND n < least(_end, _first + {TRIM_ROWS});
    DELETE FROM quorate_snapshots WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM quorate_snapshots WHERE n < _below ORDER BY n LIMIT {TRIM_PARTS}
    ));
    IF _first + {TRIM_ROWS} < _end OR EXISTS (SELECT FROM quorate_snapshots WHERE n < _below) THEN _result := 1; END IF;
    LOOP
        SELECT * INTO _sign FROM quorate_signs WHERE session <= _revision ORDER BY session DESC, beat DESC LIMIT 1;
        EXIT WHEN NOT FOUND;
        IF _sign.session <> ALL (_kept) THEN
            DELETE FROM quorate_signs WHERE session = _sign.session AND beat = _sign.beat;
        END IF;
        _revision := _sign.session - 1;
    END LOOP;
"""
_ROUTINES = (
    _READ,
    _procedure("append", "_era bigint, _mark bigint, _batch bytea", _APPEND),
    _procedure("sign", "_era bigint, _session bigint, _beat bigint", _SIGN, commits=False),
    _procedure("begin_era", "_before bigint, _era bigint", _BEGIN_ERA),
    _procedure("put_part", "_n bigint, _token bigint, _part bigint, _data bytea", _PUT_PART),
    _procedure("set_snapshot", "_era bigint, _n bigint, _token bigint, _bytes bigint", _SET_SNAPSHOT),
    _procedure(
        "trim",
        "_era bigint, _below bigint, _revision bigint, _living text",
        _TRIM,
        " _first bigint := 1; _high bigint; _end bigint; _sign record; _kept bigint[] := _living::bigint[];",
    ),
)
# Whether the routines are of an earlier revision, and this role may replace them.
OUTDATED = f"""
SELECT FROM pg_proc JOIN pg_namespace s ON s.oid = pronamespace WHERE nspname = $1 AND proname = 'quorate_read'
AND coalesce(substring(prosrc FROM '-- revision ([0-9]+)')::integer, 1) < {REVISION}
AND pg_has_role(proowner, 'USAGE') AND has_schema_privilege(s.oid, 'CREATE')
"""
# Who shows that a missing store is about to come back: a restore, or a node that has just called a routine `$1`.
# A role sees only its own statements, and a pooler's connection only shows that of its last client.
WITNESS = """
SELECT CASE application_name WHEN 'pg_restore' THEN 'pg_restore is running' ELSE 'a node still uses one there' END, pid
FROM pg_stat_activity WHERE datname = current_database() AND (
    application_name = 'pg_restore' OR strpos(query, $1) > 0 AND (state = 'active' OR state_change > now() - interval '5 s')
) LIMIT 1
"""
_MAY_READ_SYSTEM = "SELECT has_function_privilege('pg_control_system()', 'EXECUTE')"
_SYSTEM = "(pg_control_system()).system_identifier"
# The first is the same on each interface of the server, and the second outlasts a restart. A clone of the disk has the same
# system identifier, so the second also says where the server listens.
_IDENTITIES = """
SELECT concat_ws(' ', oid, $1::text, (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint),
    concat_ws(' ', oid, $1::text, {system}, current_setting('port'),
        CASE WHEN NOT inet_server_addr() <<= ANY (ARRAY['127.0.0.0/8', '::1']::inet[]) THEN inet_server_addr() END)
FROM pg_database WHERE datname = current_database()
"""


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


async def find(connection: Any, path: Sequence[str], relation: str) -> tuple[str, bool]:
    """Returns the schema for a table or an index, and whether that is there. An empty path means the connection's.

    It is the first schema of the path that has the relation, or else the first that exists, or else the first.
    """
    return _chosen(await connection.fetch(_FIND.format(path=_PATH), path, relation))


async def find_log(connection: Any, path: Sequence[str]) -> tuple[str, bool]:
    """`find` for the log, with the role and the search path of the login.

    Another client of a pooler may have left its own on the connection. Nodes that followed them would found a second cluster.
    """
    return _chosen(await connection.fetch(_FIND.format(path=_PATH_AT_LOGIN), path, "quorate_head"))


async def identify(connection: Any, schema: str) -> list[str]:
    """See `Identifiable`."""
    [(may_read,)] = await connection.fetch(_MAY_READ_SYSTEM)
    [(run, system)] = await connection.fetch(_IDENTITIES.format(system=_SYSTEM if may_read else "0"), schema)
    return [run, system] if may_read else [run]


def _chosen(found: Sequence[Any]) -> tuple[str, bool]:
    return (found[0][0], found[0][1]) if found else ("public", False)


def entrance(schema: str) -> str:
    """The beginning of a script that makes tables. It waits for other such scripts, and makes the schema if needed."""
    name = f"convert_from({_literal(schema.encode())}, 'UTF8')"
    return f"""
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
SET LOCAL lock_timeout = 0;
SELECT pg_advisory_xact_lock(hashtext('quorate ' || {name})), {DURABLY};
DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = {name}) THEN
        EXECUTE format('CREATE SCHEMA %I', {name});
    ELSIF NOT has_schema_privilege({name}, 'USAGE') THEN
        RAISE insufficient_privilege USING MESSAGE = 'permission denied for schema ' || {name};
    END IF;
END $$;
SET LOCAL search_path = {quoted(schema)};
"""


def creation(schema: str, identity: Identity, state_tables: str = "") -> str:
    """A script that makes the store unless it exists. It is one message and one transaction. See `state_tables.py`."""
    routines = "".join(_ROUTINES)
    more = f"""
    IF NOT EXISTS (SELECT FROM pg_tables WHERE schemaname = current_schema() AND tablename IN {NAMES}) THEN
        EXECUTE convert_from({_literal(state_tables.encode())}, 'UTF8');
    ELSIF obj_description(to_regclass('quorate_fences'), 'pg_class') IS DISTINCT FROM '{PREPARED}' THEN RETURN;
    ELSIF EXISTS (SELECT FROM quorate_fences) THEN RETURN;
    END IF;
    ALTER TABLE quorate_head ADD {COLUMN} boolean NOT NULL DEFAULT true;"""
    return f"""SET LOCAL role TO DEFAULT; {entrance(schema)}
DO $$ BEGIN
    PERFORM FROM pg_tables WHERE schemaname = current_schema() AND tablename = 'quorate_head';
    IF FOUND THEN RETURN; END IF;
    {_TABLES}
    {routines}
    INSERT INTO quorate_head VALUES (
        true, {FORMAT}, {_literal(identity.cluster)}, {_literal(identity.cookie.encode())}, {_CLOCK_US}, {_SERVER}, 0, 0, 0
    );
    INSERT INTO quorate_log SELECT 1, era, 0, '' FROM quorate_head;{state_tables and more}
END $$
"""


def upgrade(schema: str) -> str:
    """A script that replaces the routines by those of this revision."""
    return entrance(schema) + "".join(_ROUTINES)


def _literal(data: bytes) -> str:
    return f"decode('{data.hex()}', 'hex')"
