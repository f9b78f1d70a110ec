-- Stubs with the signatures of TimescaleDB 2 functions. They record their calls.
INSERT INTO pg_extension (oid, extname, extowner, extnamespace, extrelocatable, extversion)
VALUES (4000000000, 'timescaledb', 'postgres'::regrole, 'public'::regnamespace, false, 'stand-in');

CREATE TABLE calls (number serial, call text);
CREATE FUNCTION note(VARIADIC words text[]) RETURNS void LANGUAGE sql SECURITY DEFINER
    AS $$ INSERT INTO calls (call) VALUES (array_to_string(words, ' ')) $$;

CREATE FUNCTION create_hypertable(relation regclass, time_column_name name, chunk_time_interval interval DEFAULT NULL)
    RETURNS void RETURN note('create_hypertable', relation::text, time_column_name::text, chunk_time_interval::text);
CREATE FUNCTION add_retention_policy(relation regclass, drop_after interval)
    RETURNS void RETURN note('add_retention_policy', relation::text, extract(epoch FROM drop_after)::int / 86400 || ' days');
CREATE FUNCTION add_compression_policy(hypertable regclass, compress_after interval)
    RETURNS void RETURN note('add_compression_policy', hypertable::text, extract(epoch FROM compress_after)::int / 86400 || ' days');
CREATE FUNCTION remove_retention_policy(relation regclass, if_exists boolean DEFAULT false)
    RETURNS void RETURN note('remove_retention_policy', relation::text);
CREATE FUNCTION remove_compression_policy(hypertable regclass, if_exists boolean DEFAULT false)
    RETURNS void RETURN note('remove_compression_policy', hypertable::text);
