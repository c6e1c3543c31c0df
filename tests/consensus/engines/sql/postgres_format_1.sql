-- pg_dump --inserts of a running node's store in format 1, with a snapshot and later rows. Never regenerate it.
SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'SQL_ASCII';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
CREATE SCHEMA format_1;
CREATE PROCEDURE format_1.quorate_append(IN _schema text, IN _era bigint, IN _mark bigint, IN _batch bytea, INOUT _result bigint)
    LANGUAGE plpgsql
    AS $$
DECLARE
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    PERFORM set_config('search_path', quote_ident(_schema) || ', pg_temp', true),
        set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
        set_config('enable_sort', 'off', true), set_config('jit', 'off', true),
        set_config('plan_cache_mode', 'force_generic_plan', true), set_config('lock_timeout', '5s', true),
        set_config('client_min_messages', 'warning', true),
        CASE WHEN current_setting('synchronous_commit') IN ('off', 'local')
        THEN set_config('synchronous_commit', 'on', true) END;
    -- The lock lasts until the commit, so rows become visible in order.
    PERFORM FROM quorate_head WHERE one AND format = 1 AND era = _era AND server = concat_ws(' ', (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
        (SELECT oid FROM pg_database WHERE datname = current_database()), 'quorate_head'::regclass::oid) FOR UPDATE;
    IF NOT FOUND THEN RETURN; END IF;
    INSERT INTO quorate_log SELECT n + 1, _era, _mark, _batch FROM quorate_log ORDER BY n DESC LIMIT 1
    RETURNING n INTO _result;
    IF current_setting('statement_timeout') = '0' THEN COMMIT; END IF;
END $$;
CREATE PROCEDURE format_1.quorate_begin_era(IN _schema text, IN _before bigint, IN _era bigint, INOUT _result bigint)
    LANGUAGE plpgsql
    AS $$
DECLARE
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    PERFORM set_config('search_path', quote_ident(_schema) || ', pg_temp', true),
        set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
        set_config('enable_sort', 'off', true), set_config('jit', 'off', true),
        set_config('plan_cache_mode', 'force_generic_plan', true), set_config('lock_timeout', '5s', true),
        set_config('client_min_messages', 'warning', true),
        CASE WHEN current_setting('synchronous_commit') IN ('off', 'local')
        THEN set_config('synchronous_commit', 'on', true) END;
    UPDATE quorate_head SET era = _era, server = concat_ws(' ', (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
        (SELECT oid FROM pg_database WHERE datname = current_database()), 'quorate_head'::regclass::oid)
    WHERE one AND format = 1 AND era = _before;
    IF current_setting('statement_timeout') = '0' THEN COMMIT; END IF;
END $$;
CREATE PROCEDURE format_1.quorate_put_part(IN _schema text, IN _n bigint, IN _token bigint, IN _part bigint, IN _data bytea, INOUT _result bigint)
    LANGUAGE plpgsql
    AS $$
DECLARE
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    PERFORM set_config('search_path', quote_ident(_schema) || ', pg_temp', true),
        set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
        set_config('enable_sort', 'off', true), set_config('jit', 'off', true),
        set_config('plan_cache_mode', 'force_generic_plan', true), set_config('lock_timeout', '5s', true),
        set_config('client_min_messages', 'warning', true),
        CASE WHEN current_setting('synchronous_commit') IN ('off', 'local')
        THEN set_config('synchronous_commit', 'on', true) END;
    INSERT INTO quorate_snapshots VALUES (_n, _token, _part, _data)
    ON CONFLICT (n, token, part) DO UPDATE SET data = excluded.data;
    IF current_setting('statement_timeout') = '0' THEN COMMIT; END IF;
END $$;
CREATE FUNCTION format_1.quorate_read(_schema text, _after bigint, _sessions text) RETURNS TABLE(format integer, standby boolean, complete boolean, cluster bytea, era bigint, current boolean, clock_us bigint, last bigint, snapshot_n bigint, snapshot_token bigint, snapshot_bytes bigint, anchor bytea, rows bytea, beats bytea)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
DECLARE _complete boolean;
BEGIN
    PERFORM set_config('search_path', quote_ident(_schema) || ', pg_temp', true),
        set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
        set_config('enable_sort', 'off', true), set_config('jit', 'off', true),
        set_config('plan_cache_mode', 'force_generic_plan', true), set_config('lock_timeout', '5s', true);
    _complete := to_regclass('quorate_log_pkey') IS NOT NULL AND to_regclass('quorate_signs_pkey') IS NOT NULL
        AND to_regclass('quorate_snapshots_pkey') IS NOT NULL;
    RETURN QUERY SELECT format, pg_is_in_recovery(), _complete, cluster, era, server = concat_ws(' ', (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
        (SELECT oid FROM pg_database WHERE datname = current_database()), 'quorate_head'::regclass::oid),
        (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,
        (SELECT n FROM quorate_log ORDER BY n DESC LIMIT 1), snapshot_n, snapshot_token, snapshot_bytes,
        (SELECT int8send(era) || int8send(mark) FROM quorate_log WHERE n = _after),
        (SELECT string_agg(int8send(n) || int8send(era) || int8send(mark) || int4send(length(batch)) || batch, '') FROM (
            SELECT *, sum(length(batch)) OVER (ORDER BY n ROWS UNBOUNDED PRECEDING) - length(batch) AS before
            FROM quorate_log WHERE n > _after ORDER BY n LIMIT 500
        ) AS next WHERE before < 1048576),
        (SELECT string_agg(int8send(asked) || int8send(
            (SELECT beat FROM quorate_signs WHERE session = asked ORDER BY beat DESC LIMIT 1)
        ), '') FROM unnest(_sessions::bigint[]) AS asked)
    FROM quorate_head WHERE one;
END $$;
CREATE PROCEDURE format_1.quorate_set_snapshot(IN _schema text, IN _era bigint, IN _n bigint, IN _token bigint, IN _bytes bigint, INOUT _result bigint)
    LANGUAGE plpgsql
    AS $$
DECLARE
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    PERFORM set_config('search_path', quote_ident(_schema) || ', pg_temp', true),
        set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
        set_config('enable_sort', 'off', true), set_config('jit', 'off', true),
        set_config('plan_cache_mode', 'force_generic_plan', true), set_config('lock_timeout', '5s', true),
        set_config('client_min_messages', 'warning', true),
        CASE WHEN current_setting('synchronous_commit') IN ('off', 'local')
        THEN set_config('synchronous_commit', 'on', true) END;
    PERFORM FROM quorate_head WHERE one AND format = 1 AND era = _era AND server = concat_ws(' ', (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
        (SELECT oid FROM pg_database WHERE datname = current_database()), 'quorate_head'::regclass::oid) AND snapshot_n < _n FOR UPDATE;
    IF NOT FOUND THEN RETURN; END IF;
    UPDATE quorate_head SET snapshot_n = _n, snapshot_token = _token, snapshot_bytes = _bytes WHERE one;
    _result := _n;
    IF current_setting('statement_timeout') = '0' THEN COMMIT; END IF;
END $$;
CREATE PROCEDURE format_1.quorate_sign(IN _schema text, IN _era bigint, IN _session bigint, IN _beat bigint, INOUT _result bigint)
    LANGUAGE plpgsql
    AS $$
DECLARE
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    PERFORM set_config('search_path', quote_ident(_schema) || ', pg_temp', true),
        set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
        set_config('enable_sort', 'off', true), set_config('jit', 'off', true),
        set_config('plan_cache_mode', 'force_generic_plan', true), set_config('lock_timeout', '5s', true),
        set_config('client_min_messages', 'warning', true),
        CASE WHEN current_setting('synchronous_commit') IN ('off', 'local')
        THEN set_config('synchronous_commit', 'on', true) END;
    PERFORM pg_advisory_xact_lock(hashint8extended(_session, 'quorate_signs'::regclass::bigint));
    PERFORM FROM quorate_head WHERE one AND format = 1 AND era = _era AND server = concat_ws(' ', (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
        (SELECT oid FROM pg_database WHERE datname = current_database()), 'quorate_head'::regclass::oid);
    IF NOT FOUND THEN RETURN; END IF;
    -- Also a repeated beat is written, because only a write waits for a synchronous standby.
    SELECT beat INTO _result FROM quorate_signs WHERE session = _session ORDER BY beat DESC LIMIT 1;
    DELETE FROM quorate_signs WHERE session = _session AND beat = _result;
    INSERT INTO quorate_signs VALUES (_session, greatest(_beat, _result)) RETURNING beat INTO _result;
    IF current_setting('statement_timeout') = '0' THEN COMMIT; END IF;
END $$;
CREATE PROCEDURE format_1.quorate_trim(IN _schema text, IN _era bigint, IN _below bigint, IN _revision bigint, IN _living text, INOUT _result bigint)
    LANGUAGE plpgsql
    AS $$
DECLARE _first bigint := 1; _high bigint; _end bigint; _sign record; _kept bigint[] := _living::bigint[];
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    PERFORM set_config('search_path', quote_ident(_schema) || ', pg_temp', true),
        set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true),
        set_config('enable_sort', 'off', true), set_config('jit', 'off', true),
        set_config('plan_cache_mode', 'force_generic_plan', true), set_config('lock_timeout', '5s', true),
        set_config('client_min_messages', 'warning', true),
        CASE WHEN current_setting('synchronous_commit') IN ('off', 'local')
        THEN set_config('synchronous_commit', 'on', true) END;
    PERFORM FROM quorate_head WHERE one AND format = 1 AND era = _era AND server = concat_ws(' ', (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,
        (SELECT oid FROM pg_database WHERE datname = current_database()), 'quorate_head'::regclass::oid);
    IF NOT FOUND THEN RETURN; END IF;
    -- The last row stays, because it numbers the next. Bisection finds the first without visiting the deleted ones.
    SELECT least(n, _below) INTO _end FROM quorate_log ORDER BY n DESC LIMIT 1;
    _high := _end;
    WHILE _first < _high LOOP
        PERFORM FROM quorate_log WHERE n = (_first + _high) / 2;
        IF FOUND THEN _high := (_first + _high) / 2; ELSE _first := (_first + _high) / 2 + 1; END IF;
    END LOOP;
    DELETE FROM quorate_log WHERE n >= _first AND n < least(_end, _first + 1000);
    DELETE FROM quorate_snapshots WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM quorate_snapshots WHERE n < _below ORDER BY n LIMIT 16
    ));
    IF _first + 1000 < _end OR EXISTS (SELECT FROM quorate_snapshots WHERE n < _below) THEN _result := 1; END IF;
    LOOP
        SELECT * INTO _sign FROM quorate_signs WHERE session <= _revision ORDER BY session DESC, beat DESC LIMIT 1;
        EXIT WHEN NOT FOUND;
        IF _sign.session <> ALL (_kept) THEN
            DELETE FROM quorate_signs WHERE session = _sign.session AND beat = _sign.beat;
        END IF;
        _revision := _sign.session - 1;
    END LOOP;
    IF current_setting('statement_timeout') = '0' THEN COMMIT; END IF;
END $$;
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE format_1.quorate_head (
    one boolean NOT NULL,
    format integer NOT NULL,
    cluster bytea NOT NULL,
    cookie bytea NOT NULL,
    era bigint NOT NULL,
    server text NOT NULL,
    snapshot_n bigint NOT NULL,
    snapshot_token bigint NOT NULL,
    snapshot_bytes bigint NOT NULL,
    CONSTRAINT quorate_head_one_check CHECK (one)
);
CREATE TABLE format_1.quorate_log (
    n bigint NOT NULL,
    era bigint NOT NULL,
    mark bigint NOT NULL,
    batch bytea NOT NULL
)
WITH (vacuum_truncate='false');
CREATE TABLE format_1.quorate_signs (
    session bigint NOT NULL,
    beat bigint NOT NULL
)
WITH (vacuum_truncate='false');
CREATE TABLE format_1.quorate_snapshots (
    n bigint NOT NULL,
    token bigint NOT NULL,
    part bigint NOT NULL,
    data bytea NOT NULL
);
INSERT INTO format_1.quorate_head VALUES (true, 1, '\x441665e73e61215b7ac9da428f5b63ac', '\x6120636f6f6b696520666f72207465737473', 1798513627077496, '1798513626458872 5 16385', 11, 59402657948153943, 1126);
INSERT INTO format_1.quorate_log VALUES (1, 1798513627077496, 0, '\x');
INSERT INTO format_1.quorate_log VALUES (2, 1798513627077496, 982057789, '\x9200c4469601c410f1e76f1412b076609157326d49e39050bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000001a2bfc40f28c400cb4008000000000000');
INSERT INTO format_1.quorate_log VALUES (3, 1798513627077496, 2877009439, '\x9300c4b79704cf000663bd15dd9b79010190919400c41f6d2f6e6f64652d333435366138613730396537403132372e302e302e313a30c47999bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000001a2bfc40f28c7290593bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000001a2bfc40f2801cb3ff0000000000000c291a66c6564676572cf000663bd15dd9b7990cf000663bd15dd9b79cf000663bd15dd9b7990c4cd9704cf000663bd15dd9b7902019394c40873772f736d61696e02000094c408736f2f736d61696e02000094c4076e2f736d61696e020000989202c4076e2f736d61696e9400c40873772f736d61696ec40f94a66c6564676572a46d61696ec0c2009201c40873612f736d61696e9201c40873632f736d61696e9201c40873662f736d61696e9201c40873682f736d61696e9201c408736b2f736d61696e9201c408736a2f736d61696e939202c40873772f736d61696e9202c4076e2f736d61696e9202c408736f2f736d61696e');
INSERT INTO format_1.quorate_log VALUES (4, 1798513627077496, 3721692750, '\x9200c4629704cf000663bd15dd9b7903039294c40873772f736d61696e0100cf000663bd15dd9b7b94c40873612f736d61696e010000919400c40873612f736d61696ec41f91bd6e6f64652d333435366138613730396537403132372e302e302e313a300090');
INSERT INTO format_1.quorate_log VALUES (5, 1798513627077496, 908594091, '\x9200c4fa9704cf000663bd15dd9b7904049494c408736f2f736d61696e02000094c40873612f736d61696e0100cf000663bd15dd9b7c94c40873682f736d61696e01000094c40873632f736d61696e010000929400c408736f2f736d61696ec45695bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000001a2bfc40f28c7290593bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000001a2bfc40f28010000cf000663bd15dd9b799400c40873682f736d61696ec4229400bd6e6f64652d333435366138613730396537403132372e302e302e313a30900000919202c408736f2f736d61696e');
INSERT INTO format_1.quorate_log VALUES (6, 1798513627077496, 2057563622, '\x9200c47a9704cf000663bd15dd9b7905059194c40a73702f0005736d61696e010000919400c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e3030303030303030303030303030303030303100919202c40a73702f0005736d61696e');
INSERT INTO format_1.quorate_log VALUES (7, 1798513627077496, 447236213, '\x9200c4909704cf000663bd15dd9b7906069294c408736f2f736d61696e0100cf000663bd15dd9b7d94c40873642f736d61696e010000929400c40873642f736d61696ec41a9300b674686520636f6f7264696e6174696f6e2073746f7265c2009400c408736b2f736d61696ec40000939202c40873642f736d61696e9202c408736b2f736d61696e9202c408736f2f736d61696e');
INSERT INTO format_1.quorate_log VALUES (8, 1798513627077496, 1602998587, '\x9200c5015d9704cf000663bd15dd9b7907079494c40a73702f0005736d61696e0100cf000663bd15dd9b7e94c40d73702f0005736d61696e00001801000094c40d73702f0005736d61696e00002a01000094c40d73702f0005736d61696e00002e010000949400c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303032009400c40d73702f0005736d61696e000018c41192c40b6163636f756e7473007361c40164009400c40d73702f0005736d61696e00002ac41192c40b6163636f756e7473007362c40100009400c40d73702f0005736d61696e00002ec41192c40b6163636f756e7473007363c4010000949202c40a73702f0005736d61696e9202c40d73702f0005736d61696e0000189202c40d73702f0005736d61696e00002a9202c40d73702f0005736d61696e00002e');
INSERT INTO format_1.quorate_log VALUES (9, 1798513627077496, 3596410533, '\x9200c4d39704cf000663bd15dd9b7908089294c40a73702f0005736d61696e0100cf000663bd15dd9b8094c40d73702f0005736d61696e00002e0100cf000663bd15dd9b80929400c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303033009400c40d73702f0005736d61696e00002ec41192c40b6163636f756e7473007363c4010100929202c40a73702f0005736d61696e9202c40d73702f0005736d61696e00002e');
INSERT INTO format_1.quorate_log VALUES (10, 1798513627077496, 3428530996, '\x9200c4d39704cf000663bd15dd9b7909099294c40a73702f0005736d61696e0100cf000663bd15dd9b8194c40d73702f0005736d61696e00002e0100cf000663bd15dd9b81929400c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303034009400c40d73702f0005736d61696e00002ec41192c40b6163636f756e7473007363c4010000929202c40a73702f0005736d61696e9202c40d73702f0005736d61696e00002e');
INSERT INTO format_1.quorate_log VALUES (11, 1798513627077496, 3424465005, '\x9200c4d39704cf000663bd15dd9b790a0a9294c40a73702f0005736d61696e0100cf000663bd15dd9b8294c40d73702f0005736d61696e00002e0100cf000663bd15dd9b82929400c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303035009400c40d73702f0005736d61696e00002ec41192c40b6163636f756e7473007363c4010100929202c40a73702f0005736d61696e9202c40d73702f0005736d61696e00002e');
INSERT INTO format_1.quorate_log VALUES (12, 1798513627077496, 3217640664, '\x9200c4d39704cf000663bd15dd9b790b0b9294c40a73702f0005736d61696e0100cf000663bd15dd9b8394c40d73702f0005736d61696e00002e0100cf000663bd15dd9b83929400c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303036009400c40d73702f0005736d61696e00002ec41192c40b6163636f756e7473007363c4010000929202c40a73702f0005736d61696e9202c40d73702f0005736d61696e00002e');
INSERT INTO format_1.quorate_log VALUES (13, 1798513627077496, 829960573, '\x9200c4d39704cf000663bd15dd9b790c0c9294c40a73702f0005736d61696e0100cf000663bd15dd9b8494c40d73702f0005736d61696e00002e0100cf000663bd15dd9b84929400c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303037009400c40d73702f0005736d61696e00002ec41192c40b6163636f756e7473007363c4010100929202c40a73702f0005736d61696e9202c40d73702f0005736d61696e00002e');
INSERT INTO format_1.quorate_log VALUES (14, 1798513627077496, 4174964388, '\x9200c4d39704cf000663bd15dd9b790d0d9294c40a73702f0005736d61696e0100cf000663bd15dd9b8594c40d73702f0005736d61696e00002e0100cf000663bd15dd9b85929400c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303038009400c40d73702f0005736d61696e00002ec41192c40b6163636f756e7473007363c4010000929202c40a73702f0005736d61696e9202c40d73702f0005736d61696e00002e');
INSERT INTO format_1.quorate_log VALUES (15, 1798513627077496, 4171165181, '\x9200c4d39704cf000663bd15dd9b790e0e9294c40a73702f0005736d61696e0100cf000663bd15dd9b8694c40d73702f0005736d61696e00002e0100cf000663bd15dd9b86929400c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303039009400c40d73702f0005736d61696e00002ec41192c40b6163636f756e7473007363c4010100929202c40a73702f0005736d61696e9202c40d73702f0005736d61696e00002e');
INSERT INTO format_1.quorate_log VALUES (16, 1798513627077496, 3887806249, '\x9200c501249704cf000663bd15dd9b790f0f9394c40a73702f0005736d61696e0100cf000663bd15dd9b8794c40d73702f0005736d61696e0000180100cf000663bd15dd9b8094c40d73702f0005736d61696e00002a0100cf000663bd15dd9b80939400c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303130009400c40d73702f0005736d61696e000018c41192c40b6163636f756e7473007361c40100009400c40d73702f0005736d61696e00002ac41192c40b6163636f756e7473007362c4016400939202c40a73702f0005736d61696e9202c40d73702f0005736d61696e0000189202c40d73702f0005736d61696e00002a');
INSERT INTO format_1.quorate_snapshots VALUES (11, 59402657948153943, 0, '\x94cf000663bd15dd9b78cecc1d306d01ce51341d1c9000508e');
INSERT INTO format_1.quorate_snapshots VALUES (11, 59402657948153943, 1, '\x0000001c96ad71756f726174652d73746f7265010ccf000663bd15dd9b83010b000000f398cf000663bd15dd9b79bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000001a2bfc40f28cb4008000000000000c410f1e76f1412b076609157326d49e39050c4000a91920a93c3cf000663bd15dd9b839296c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303035cf000663bd15dd9b7ecf000663bd15dd9b83050096c40d73702f0005736d61696e00002ec41192c40b6163636f756e7473007363c40101cf000663bd15dd9b80cf000663bd15dd9b8304000000034b9b96c41f6d2f6e6f64652d333435366138613730396537403132372e302e302e313a30c47999bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000001a2bfc40f28c7290593bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000001a2bfc40f2801cb3ff0000000000000c291a66c6564676572cf000663bd15dd9b7990cf000663bd15dd9b79cf000663bd15dd9b7acf000663bd15dd9b7a01cf000663bd15dd9b7996c40873612f736d61696ec41f91bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000663bd15dd9b7ccf000663bd15dd9b7c010096c40873642f736d61696ec41a9300b674686520636f6f7264696e6174696f6e2073746f7265c2cf000663bd15dd9b7fcf000663bd15dd9b7f010096c40873682f736d61696ec4229400bd6e6f64652d333435366138613730396537403132372e302e302e313a309000cf000663bd15dd9b7dcf000663bd15dd9b7d010096c408736b2f736d61696ec400cf000663bd15dd9b7fcf000663bd15dd9b7f010096c408736f2f736d61696ec45695bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000001a2bfc40f28c7290593bd6e6f64652d333435366138613730396537403132372e302e302e313a30cf000001a2bfc40f28010000cf000663bd15dd9b7dcf000663bd15dd9b7d01cf000663bd15dd9b7996c40a73702f0005736d61696ec43b303030303030303030303030303030303030302e303030313739383531333632373037373530312e30303030303030303030303030303030303035cf000663bd15dd9b7ecf000663bd15dd9b83050096c40d73702f0005736d61696e000018c41192c40b6163636f756e7473007361c40164cf000663bd15dd9b80cf000663bd15dd9b80010096c40d73702f0005736d61696e00002ac41192c40b6163636f756e7473007362c40100cf000663bd15dd9b80cf000663bd15dd9b80010096c40d73702f0005736d61696e00002ec41192c40b6163636f756e7473007363c40101cf000663bd15dd9b80cf000663bd15dd9b83040096c40873772f736d61696ec40f94a66c6564676572a46d61696ec0c2cf000663bd15dd9b7bcf000663bd15dd9b7b0100');
ALTER TABLE ONLY format_1.quorate_head
    ADD CONSTRAINT quorate_head_pkey PRIMARY KEY (one);
ALTER TABLE ONLY format_1.quorate_log
    ADD CONSTRAINT quorate_log_pkey PRIMARY KEY (n);
ALTER TABLE ONLY format_1.quorate_signs
    ADD CONSTRAINT quorate_signs_pkey PRIMARY KEY (session, beat);
ALTER TABLE ONLY format_1.quorate_snapshots
    ADD CONSTRAINT quorate_snapshots_pkey PRIMARY KEY (n, token, part);
