"""The SQL that creates or drops the views. They decode the parts of `models/layout.py` with `functions.py`.

It is one statement, so it is atomic and each driver takes it. It has no backslash, percent sign or `:name` for a tool to interpret.
All of it lies in the schema of the tables, so a dump has it. Each view selects from a subquery, so nothing can write through it.
"""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256

from quorate.consensus.engines.sql.state_tables import POSTGRES_CREATION, PREPARED
from quorate.durable.models.declared import Declared, Node, Types
from quorate.durable.models.layout import ORDERS, row_part
from quorate.durable.stores.hints import DUE
from quorate.durable.stores.remains import LEFT, MAIL
from quorate.durable.transactions.parts import VERSION
from quorate.registry.records.keys import encode_name, possible_partitions

from .columns import Columns
from .functions import FUNCTIONS

NOTE = "Made by quorate states views for "  # begins the comment by which a later script knows a view
NAME_BYTES = 63
_STORED_VERSION = (
    f"min(encode(value, 'escape')::bigint) FILTER (WHERE part = decode('{VERSION.hex()}', 'hex'))"
)
_NO_TABLES = "has no tables of states. Start a node first, or give the schema of its URL as --schema"
_NEW_TABLES = (
    "had no tables of states, so they were created. The nodes must use this database and schema. The tables will hold secrets, "
    "and default privileges apply to them, so REVOKE ALL ON quorate_parts from roles that may only read views"
)
_EMPTY = "has no rows yet. For a singleton, give module:Class=NAME. For a renamed class, give its Exports with `formerly`"
_UNKNOWN = "is NULL in some rows, and a view cannot run its default_factory. Give the field a plain default, or read it in a call to each entity, which stores it"


@dataclass(frozen=True, slots=True)
class Source:
    """The entities of a class, or one `singleton` of it. The first of the class's `names` is the present one."""

    names: Sequence[str]
    types: Types
    version: int
    singleton: object = None


def creation(schema: str, sources: Sequence[Source]) -> str:
    home = _name(schema)
    steps = [
        _require_tables(schema),
        FUNCTIONS.replace("@", home),
        _for_functions(schema, "'GRANT EXECUTE ON FUNCTION ' || one || ' TO PUBLIC'"),
    ]
    for source in sources:
        steps += _Views(schema, source).steps()
    return _block(steps)


def removal(schema: str) -> str:
    views = _drop_views(schema, f"starts_with(note, {_text(NOTE)})")
    indexes = (
        "FOR one IN SELECT DISTINCT indexrelid::regclass FROM pg_index, pg_depend WHERE (classid, objid) = ('pg_class'::regclass, indexrelid)\n"
        f"    AND indrelid = to_regclass({_path(schema, 'quorate_parts')}) AND refobjid = to_regproc({_path(schema, 'quorate_key')})\n"
        "LOOP EXECUTE 'DROP INDEX ' || one; END LOOP;"
    )
    return _block([views, indexes, _for_functions(schema, "'DROP FUNCTION ' || one")])


class _Views:
    def __init__(self, schema: str, source: Source) -> None:
        self._schema, self._home, self._source = schema, _name(schema), source
        self._columns = Columns(source.types)
        if source.singleton is None:
            self._titles, key = source.names, "key"
            owners = f"{self._home}.quorate_owners({', '.join(map(_text, source.names))})"
            where = f"sha256(owner) = ANY ({owners}) AND (key >= 's' OR {self._home}.quorate_costly())"
        else:
            self._titles = [f"{one}/{source.singleton}" for one in source.names]
            key = _bytes(name := encode_name(source.singleton))
            partitions = [partition for one in source.names for partition in possible_partitions(one, name)]
            places = [(name, b""), *((partition, name) for partition in partitions)]
            pairs = ", ".join(f"(sha256({_bytes(owner)}), sha256({_bytes(one)}))" for owner, one in places)
            where = f"(sha256(owner), sha256(key)) IN ({pairs})"
        self._parts = f"(SELECT * FROM {self._home}.quorate_parts WHERE {where}) AS parts"
        self._keys = {"key": f"{self._home}.quorate_key({key})", "key_hash": f"sha256({key})"}

    def steps(self) -> Iterator[str]:
        types, title = self._source.types, self._titles[0]
        fields = self._columns.fields(types.record) or []
        views = {title: self._states([one for one in fields if one.name not in types.tables])}
        views |= {f"{title}.{one.name}": self._table(one) for one in fields if one.name in types.tables}
        notes, kept = [_text(NOTE + one) for one in self._titles], ", ".join(map(_text, map(_short, views)))
        yield _drop_views(self._schema, f"note IN ({', '.join(notes)}) AND relname NOT IN ({kept})")
        for name, (query, factories) in views.items():
            yield f"PERFORM {self._home}.quorate_view({_path(self._schema, name)}, {notes[0]}, $$\n{query}\n$$);"
            for column in factories:
                gaps = f"SELECT FROM {self._home}.{_name(name)} AS shown WHERE shown.{_name(column)} IS NULL"
                yield _notice(f"EXISTS ({gaps})", f"{name}.{column} {_UNKNOWN}")
        yield _notice(f"NOT EXISTS (SELECT FROM {self._parts})", f"{title} {_EMPTY}")

    def _states(self, fields: Sequence[Declared]) -> tuple[str, list[str]]:
        present = self._source.version
        version = f"coalesce({_STORED_VERSION}, CASE WHEN bool_or(part >= decode('01', 'hex')) THEN 0 ELSE {present} END)"
        values = {}
        for field in fields:
            own = f"FILTER (WHERE {_is_part_of(field)})"
            if self._columns.type_of(field.node) == "jsonb":
                data = f"{self._home}.quorate_join(array_agg(part) {own}, array_agg(value) {own})"
            else:  # this needs less memory for each entity; the rows of a former dict give no value
                data = f"decode(max(CASE WHEN part IN ({_listed(field)}) THEN encode(value, 'hex') ELSE '' END) {own}, 'hex')"
            if default := self._columns.default(field):  # in another version, `upgrade` may supply the value
                data = f"coalesce({data},\n        CASE {version} WHEN {present} THEN {_bytes(default)} END)"
            values[field.name] = self._typed(self._json(data, field.node, version), field.node)
        lives = f"part NOT IN ({_bytes(LEFT)}, {_bytes(DUE)}) AND NOT {_begins(MAIL)}"
        rest = f"\nWHERE {lives} GROUP BY parts.key, owner"
        return self._select({"state_version": version}, values, fields, rest)

    def _table(self, field: Declared) -> tuple[str, list[str]]:
        table = self._source.types.tables[field.name]
        keys, row = table["keys_schema"], table["values_schema"]
        if (fields := self._columns.fields(row)) is None:
            values = {"value": self._typed("content", row)}
        else:
            values = {one.name: self._typed(f"content -> {_text(one.name)}", one.node) for one in fields}
        is_text = self._columns.type_of(keys) in ("text", "jsonb")
        key = "name" if is_text else self._typed("to_jsonb(name)", keys)
        # A former dict may be stored as one part, and a former list has no rows.
        stored = self._json(f"{self._home}.quorate_join(ARRAY[part], ARRAY[value])", table, "version")
        rows = f"""jsonb_each(jsonb_path_query_first({stored}, 'strict $ ? (@.type() == "object")'))"""
        rest = f""", LATERAL (SELECT coalesce({_STORED_VERSION}, 0) AS version FROM {self._home}.quorate_parts
        WHERE (sha256(owner), sha256(key), sha256(part)) = (sha256(parts.owner), sha256(parts.key), sha256({_bytes(VERSION)}))
    ) AS versions, {rows} AS rows (name, content)\nWHERE {_is_part_of(field)}"""
        return self._select({"state_version": "version", "row_key": key}, values, fields or (), rest)

    def _select(
        self, own: dict[str, str], values: dict[str, str], fields: Sequence[Declared], rest: str
    ) -> tuple[str, list[str]]:
        """The query, and its columns whose default only a factory knows."""
        columns, names = self._keys | own, dict[str, str]()
        for field, value in values.items():
            name = field
            while name in columns or (name != field and name in values):
                name += "_"
            columns[name], names[field] = value, name
        listed = ",\n    ".join(f"{value} AS {_name(name)}" for name, value in columns.items())
        factories = [names[one.name] for one in fields if one.has_factory]
        return f"SELECT {listed}\nFROM {self._parts}{rest}", factories

    def _json(self, data: str, node: Node, version: str) -> str:
        shapes = self._columns.shapes(node)
        shown = _text(json.dumps(shapes, ensure_ascii=False))
        if any(one.get("defaults") for one in shapes):
            bare = _text(json.dumps([one | {"defaults": []} for one in shapes], ensure_ascii=False))
            shown = f"CASE {version} WHEN {self._source.version} THEN {shown} ELSE {bare}::jsonb END"
        return f"{self._home}.quorate_json({data}, {shown})"

    def _typed(self, value: str, node: Node) -> str:
        if (kind := self._columns.type_of(node)) == "jsonb":
            return f"nullif({value}, 'null')"
        return f"{self._home}.quorate_as({value}, NULL::{kind})"


def _require_tables(schema: str) -> str:
    """A new database gets the tables, because its migrations run before any node. In one with a store, the schema is a mistake.

    The lock is that of a node which founds its cluster. The search path is restored for the rest of the migration.
    """
    return f"""PERFORM pg_advisory_xact_lock(hashtext({_text(f"quorate {schema}")})) WHERE to_regclass({_path(schema, "quorate_parts")}) IS NULL;
IF NOT EXISTS (SELECT FROM pg_tables WHERE schemaname = {_text(schema)} AND tablename = 'quorate_parts') THEN
    IF EXISTS (SELECT FROM pg_tables WHERE tablename = 'quorate_head') THEN
        RAISE USING MESSAGE = {_text(f"the schema {schema} {_NO_TABLES}")};
    END IF;
    IF to_regnamespace({_path(schema)}) IS NULL THEN CREATE SCHEMA {_name(schema)}; END IF;
    one := current_setting('search_path');
    PERFORM set_config('search_path', {_path(schema)}, true);
    EXECUTE $tables${POSTGRES_CREATION}$tables$;
    COMMENT ON TABLE quorate_fences IS {_text(PREPARED)};
    PERFORM set_config('search_path', one, true);
    RAISE NOTICE USING MESSAGE = {_text(f"the schema {schema} {_NEW_TABLES}")};
END IF;"""


def _block(steps: Sequence[str]) -> str:
    return "\n".join(["DO $quorate$ DECLARE one text; BEGIN", *steps, "END $quorate$;"])


def _notice(condition: str, message: str) -> str:
    return f"IF {condition} THEN RAISE NOTICE USING MESSAGE = {_text(message)}; END IF;\n"


def _drop_views(schema: str, condition: str) -> str:
    return (
        "FOR one IN SELECT oid::regclass FROM pg_class, obj_description(oid, 'pg_class') AS note WHERE relkind = 'v'\n"
        f"    AND relnamespace = to_regnamespace({_path(schema)}) AND {condition}\nLOOP EXECUTE 'DROP VIEW ' || one; END LOOP;"
    )


def _for_functions(schema: str, command: str) -> str:
    names = ", ".join(dict.fromkeys(map(_text, re.findall(r"FUNCTION @\.(\w+)", FUNCTIONS))))
    return (
        f"FOR one IN SELECT oid::regprocedure FROM pg_proc WHERE pronamespace = to_regnamespace({_path(schema)})\n"
        f"    AND proname IN ({names})\nLOOP EXECUTE {command}; END LOOP;\n"
    )


def _is_part_of(field: Declared) -> str:
    rows = " OR ".join(_begins(row_part(one.encode(), b"")) for one in field.names)
    return f"part IN ({_listed(field)}, {_listed(field, row_part(ORDERS, b''))}) OR {rows}"


def _listed(field: Declared, prefix: bytes = b"") -> str:
    return ", ".join(_bytes(prefix + one.encode()) for one in field.names)


def _begins(prefix: bytes) -> str:
    return f"substr(part, 1, {len(prefix)}) = {_bytes(prefix)}"


def _bytes(data: bytes) -> str:
    return f"'{data.decode()}'::bytea" if re.fullmatch(rb"\w*", data) else f"decode('{data.hex()}', 'hex')"


def _text(text: str, quote: str = "'") -> str:
    escaped = re.sub(rf"[\x00-\x1f\x7f!$%\\{quote}]|:(?! )", lambda found: f"!{ord(found[0]):04x}", text)
    return f"{quote}{text}{quote}" if escaped == text else f"U&{quote}{escaped}{quote} UESCAPE '!'"


def _short(name: str) -> str:
    """PostgreSQL would cut two long names to the same one."""
    if len(data := name.encode()) <= NAME_BYTES:
        return name
    return f"{data[: NAME_BYTES - 9].decode(errors='ignore')}_{sha256(data).hexdigest()[:8]}"


def _name(name: str) -> str:
    return _text(_short(name), '"')


def _path(*names: str) -> str:
    return " || '.' || ".join(f"quote_ident({_text(_short(one))})" for one in names)
