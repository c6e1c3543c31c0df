"""The SQL functions of the views. `@` stands for their schema. The codes of extensions are those of `Code`."""

FUNCTIONS = """
-- These functions read no table. Those that a view calls set their search path, so that a reader cannot intercept their arguments.
-- The others qualify the types of their variables, because a session keeps those from its first call.

-- The msgpack value at the offset `at` as JSON, and the offset after it. `shapes -> shape` says which fields to show.
CREATE OR REPLACE FUNCTION @.quorate_unpack(b bytea, INOUT at int, shapes jsonb, shape int, OUT j text) LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE t int := get_byte(b, at); n numeric; width int; k pg_catalog.record; v pg_catalog.record; field pg_catalog.jsonb; items pg_catalog.text[];
BEGIN
    at := at + 1;
    IF t < 128 THEN j := t; RETURN; ELSIF t >= 224 THEN j := t - 256; RETURN; END IF;
    n := CASE WHEN t < 160 THEN t & 15 WHEN t < 192 THEN t & 31 WHEN t BETWEEN 212 AND 216 THEN 1 << (t - 212) ELSE 0 END;
    width := coalesce(('{1,2,4,1,2,4,4,8,1,2,4,8,1,2,4,8,0,0,0,0,0,1,2,4,2,4,2,4}'::int[])[t - 195], 0);
    FOR i IN at..at + width - 1 LOOP n := n * 256 + get_byte(b, i); END LOOP;
    at := at + width;
    IF t BETWEEN 204 AND 211 THEN
        j := CASE WHEN t > 207 AND get_byte(b, at - width) > 127 THEN n - trunc(256.0 ^ width) ELSE n END;
    ELSIF t BETWEEN 160 AND 191 OR t BETWEEN 217 AND 219 THEN
        b := substr(b, at + 1, n::int); at := at + n;
        IF position(decode('00', 'hex') IN b) > 0 THEN  -- a text cannot have NUL
            b := (SELECT string_agg(CASE get_byte(b, i - 1) WHEN 0 THEN decode('efbfbd', 'hex') ELSE substr(b, i, 1) END, '' ORDER BY i)
                FROM generate_series(1, length(b)) AS i);
        END IF;
        j := to_json(convert_from(b, 'UTF8'));
    ELSIF t < 144 OR t IN (222, 223) THEN
        FOR i IN 1..n LOOP
            k := @.quorate_unpack(b, at, NULL, NULL); j := coalesce(k.j::jsonb #>> '{}', 'null');
            field := coalesce(shapes #> ARRAY[shape::text, 'fields', j], shapes #> ARRAY[shape::text, 'others']);
            v := @.quorate_unpack(b, k.at, shapes, (field ->> 0)::int); at := v.at;
            IF shapes IS NULL OR field <> 'null' THEN items := items || concat(to_json(coalesce(field ->> 1, j)), ': ', v.j); END IF;
        END LOOP;
        FOR i IN 0..coalesce(jsonb_array_length(shapes -> shape -> 'defaults'), 0) - 1 LOOP
            field := shapes #> ARRAY[shape::text, 'defaults', i::text];  -- of two equal keys, the later one counts
            items := concat(field -> 0, ': ', (@.quorate_unpack(decode(field ->> 1, 'hex'), 0, NULL, NULL)).j) || items;
        END LOOP;
        j := concat('{', array_to_string(items, ','), '}');
    ELSIF t < 160 OR t IN (220, 221) THEN
        FOR i IN 1..n LOOP v := @.quorate_unpack(b, at, shapes, shape); at := v.at; items := items || v.j; END LOOP;
        j := concat('[', array_to_string(items, ','), ']');
    ELSIF t BETWEEN 199 AND 201 OR t BETWEEN 212 AND 216 THEN
        j := coalesce(@.quorate_extension(get_byte(b, at), substr(b, at + 2, n::int), shapes, shape), 'null'); at := at + 1 + n;
    ELSIF t BETWEEN 196 AND 198 THEN j := to_json(chr(92) || 'x' || encode(substr(b, at + 1, n::int), 'hex')); at := at + n;
    ELSIF t = 203 THEN
        DECLARE unit bigint := 1::bigint << 52; exponent int := div(n, unit)::int & 2047; fraction bigint := mod(n, unit);
        BEGIN
            j := to_json(CASE WHEN div(n, unit) > 2047 THEN -1 ELSE 1 END * CASE
                WHEN exponent < 2047 THEN (fraction + least(exponent, 1) * unit)::float8 * 2::float8 ^ (greatest(exponent, 1) - 1075)
                WHEN fraction = 0 THEN 'Infinity' ELSE 'NaN' END);
        END;
    ELSE j := CASE t WHEN 194 THEN 'false' WHEN 195 THEN 'true' ELSE 'null' END;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION @.quorate_extension(code int, b bytea, shapes jsonb, shape int) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE j pg_catalog.jsonb; n numeric;
BEGIN
    IF code = 4 THEN  -- a large int
        n := -(get_byte(b, 0) >> 7);
        FOR i IN 0..length(b) - 1 LOOP n := n * 256 + get_byte(b, i); END LOOP;
        RETURN to_jsonb(n);
    END IF;
    j := (@.quorate_unpack(b, 0, shapes, shape)).j;
    RETURN CASE
        WHEN code = 34 AND j ->> 0 ~ 'Secret' THEN NULL
        WHEN code = 34 AND j ->> 0 IN ('collections.deque', 'collections.defaultdict') THEN j -> 1 -> 0
        WHEN code IN (10, 32, 34) THEN j -> 1  -- a value after the name of its class
        WHEN code = 11 THEN coalesce(shapes -> shape -> 'members' -> (j ->> 1), j -> 1)
        WHEN code = 25 THEN to_jsonb(substr(j ->> 0, 3)::uuid)
        WHEN code = 27 THEN to_jsonb(make_date((j -> 0)::int, (j -> 1)::int, (j -> 2)::int))
        WHEN code = 29 THEN to_jsonb(concat('P', j -> 0, 'DT', j -> 1, '.', lpad(j ->> 2, 6, '0'), 'S'))
        WHEN code = 31 AND j ->> 2 <> '' THEN @.quorate_moment((j ->> 0)::timestamp, (j -> 1)::int, j ->> 2)
        WHEN code IN (26, 28, 30, 31) THEN j -> 0  -- the text of a Decimal, a time or a zone
        ELSE j END;
END $$;

-- Where the clocks change, `fold` chooses between the offsets of the day before and the day after.
CREATE OR REPLACE FUNCTION @.quorate_moment(wall timestamp, fold int, zone text) RETURNS jsonb LANGUAGE sql SET timezone = 'UTC' AS $$
    SELECT set_config('timezone', zone, true);
    SELECT to_jsonb(moment) FROM (VALUES (0, interval '-24h'), (1, '24h')) AS sides (side, shift),
        LATERAL (SELECT (wall + shift)::timestamptz - shift) AS moments (moment) ORDER BY moment::timestamp <> wall, side <> fold LIMIT 1
$$;

CREATE OR REPLACE FUNCTION @.quorate_json(b bytea, shapes jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE COST 1
SET search_path = pg_catalog, pg_temp SET extra_float_digits = 1 AS $$
BEGIN RETURN nullif((@.quorate_unpack(b || '', 0, shapes, 0)).j, 'null');  -- the copy is not compressed
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN RETURN NULL; END $$;

-- A simple value in the type of `kind`, or NULL if it does not fit.
CREATE OR REPLACE FUNCTION @.quorate_as(j jsonb, kind anyelement) RETURNS anyelement LANGUAGE plpgsql STABLE COST 1
SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
BEGIN kind := CASE WHEN jsonb_typeof(j) NOT IN ('object', 'array') THEN j #>> '{}' END; RETURN kind;
EXCEPTION WHEN data_exception THEN RETURN NULL; END $$;

-- The parts of one field as one msgpack value.
CREATE OR REPLACE FUNCTION @.quorate_join(parts bytea[], contents bytea[]) RETURNS bytea LANGUAGE plpgsql IMMUTABLE STRICT COST 1
SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR i IN 1..cardinality(parts) LOOP IF position(decode('00', 'hex') IN parts[i]) = 0 THEN RETURN contents[i]; END IF; END LOOP;
    RETURN (SELECT decode('df', 'hex') || int4send(count(*)::int) || coalesce(string_agg(
        CASE get_byte(part, at) WHEN 115 THEN decode('db', 'hex') || int4send(length(part) - at - 1) ELSE '' END
        || substr(part, at + 2) || content, ''), '')
    FROM unnest(parts, contents) AS stored (part, content), position(decode('00', 'hex') IN part) AS at WHERE at > 1);
END $$;

CREATE OR REPLACE FUNCTION @.quorate_key(b bytea) RETURNS text LANGUAGE plpgsql IMMUTABLE COST 10 SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN substr(b, 1, 1) <> 's' THEN @.quorate_json(substr(b, 2), NULL) #>> '{}'
        WHEN length(encode(b, 'escape')) = length(b) THEN encode(substr(b, 2), 'escape')  -- ASCII
        ELSE @.quorate_json(decode('db', 'hex') || int4send(length(b) - 1) || substr(b, 2), NULL) #>> '{}' END;
END $$;

-- The partitions of a class, as the index has them.
CREATE OR REPLACE FUNCTION @.quorate_owners(VARIADIC names text[]) RETURNS bytea[] LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT array_agg(sha256(convert_to('p' || lpad(n::text, 4, '0') || name, 'UTF8'))) FROM unnest(names) AS name, generate_series(0, 2047) AS n
$$;

-- False. Its cost stands for the two hashes of a row, which the planner takes as nearly free, so that it would scan a table for one key.
CREATE OR REPLACE FUNCTION @.quorate_costly() RETURNS boolean LANGUAGE plpgsql STABLE COST 60 AS $$ BEGIN RETURN false; END $$;

-- A text, an int or a tuple of these as msgpack, in hex.
CREATE OR REPLACE FUNCTION @.quorate_pack(j jsonb) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE n bigint; size int; body text := encode(convert_to(j #>> '{}', 'UTF8'), 'hex');
BEGIN
    IF jsonb_typeof(j) = 'number' THEN
        n := j::text; size := width_bucket(CASE WHEN n < 0 THEN ~n ELSE n / 2 END, '{128,32768,2147483648}'::bigint[]);
        RETURN CASE WHEN n < -32 THEN to_hex(208 + size) WHEN n > 127 THEN to_hex(204 + size) ELSE '' END || right(encode(int8send(n), 'hex'), 2 << size);
    ELSIF jsonb_typeof(j) = 'string' THEN
        n := length(body) / 2;
        RETURN to_hex(n + CASE WHEN n < 32 THEN 160 WHEN n < 256 THEN 217 << 8 ELSE 218 << 16 END) || body;
    END IF;
    SELECT concat(to_hex(count(*) + CASE WHEN count(*) < 16 THEN 144 ELSE 220 << 16 END), string_agg(@.quorate_pack(one), '' ORDER BY i))
    INTO body FROM jsonb_array_elements(j) WITH ORDINALITY AS members (one, i);
    n := length(body) / 2;
    RETURN to_hex(coalesce(211 + array_position('{1,2,4,8,16}', n), n + CASE WHEN n < 256 THEN 199 << 8 ELSE 200 << 16 END)) || '01' || body;
END $$;

CREATE OR REPLACE FUNCTION @.quorate_hash(text) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$ SELECT sha256(convert_to('s' || $1, 'UTF8')) $$;
CREATE OR REPLACE FUNCTION @.quorate_hash(uuid) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$ SELECT sha256(decode('76c7131991c410', 'hex') || uuid_send($1)) $$;
CREATE OR REPLACE FUNCTION @.quorate_hash(jsonb) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE jsonb_typeof($1) WHEN 'string' THEN @.quorate_hash($1 #>> '{}') ELSE sha256(decode('76' || @.quorate_pack($1), 'hex')) END $$;
CREATE OR REPLACE FUNCTION @.quorate_hash(numeric) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$ SELECT @.quorate_hash(to_jsonb($1)) $$;

-- Creates or replaces a view. If its columns have changed, it has to be dropped, and gets its grants again.
-- Default privileges do not apply, because they would bring back a reader whose access was revoked.
CREATE OR REPLACE FUNCTION @.quorate_view(name text, note text, query text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    earlier oid := to_regclass(name);
    invoker text := (SELECT ', ' || setting FROM pg_class, unnest(reloptions) AS setting WHERE oid = earlier AND starts_with(setting, 'security_invoker'));
    creation text := concat('CREATE OR REPLACE VIEW ', name, ' WITH (security_barrier', invoker, ') AS ', query);
    grants text[] := '{}';
    one text;
BEGIN
    IF to_regclass(name) IS NOT NULL AND obj_description(to_regclass(name), 'pg_class') IS DISTINCT FROM note THEN
        RAISE USING MESSAGE = name || ' exists, and is not a view of this class. Nothing was changed. Rename it, or move it to another schema';
    END IF;
    BEGIN EXECUTE creation;
    EXCEPTION WHEN invalid_table_definition THEN
        grants := ARRAY(
            SELECT concat('GRANT SELECT ', columns, ' ON ', name, ' TO ', coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'),
                CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)
            FROM (SELECT '', relacl FROM pg_class WHERE oid = to_regclass(name) UNION ALL
                SELECT '(' || quote_ident(attname) || ')', attacl FROM pg_attribute WHERE attrelid = to_regclass(name)
            ) AS lists (columns, list), aclexplode(list) WHERE privilege_type = 'SELECT');
        EXECUTE 'DROP VIEW ' || name; EXECUTE creation;
    END;
    FOR one IN SELECT DISTINCT coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') FROM pg_class, aclexplode(relacl)
        WHERE oid = to_regclass(name) AND oid IS DISTINCT FROM earlier AND grantee <> relowner
    LOOP
        EXECUTE 'REVOKE ALL ON ' || name || ' FROM ' || one;
        IF earlier IS NULL THEN
            RAISE NOTICE USING MESSAGE = concat('default privileges do not apply to views of states. If needed, GRANT SELECT ON ', name, ' TO ', one);
        END IF;
    END LOOP;
    FOREACH one IN ARRAY grants LOOP BEGIN EXECUTE one; EXCEPTION WHEN undefined_column THEN NULL; END; END LOOP;
    EXECUTE 'COMMENT ON VIEW ' || name || ' IS ' || quote_literal(note);
END $$;
"""
