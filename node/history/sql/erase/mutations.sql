SELECT count() AS running, max(latest_fail_reason) AS failure
FROM system.mutations
WHERE database = currentDatabase() AND NOT is_done
