-- A read-only replica has lost its Keeper session, so its lag is unknown.
SELECT count() AS replicated_tables, max(is_readonly) AS is_detached, max(absolute_delay) AS lag_seconds
FROM system.replicas
WHERE database = currentDatabase()
