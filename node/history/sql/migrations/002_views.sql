-- The public views. They omit duplicates and erased rows.
CREATE OR REPLACE VIEW device_samples AS
WITH selected AS (SELECT * FROM reports @not_erased@)
SELECT
    device,
    metric,
    fromUnixTimestamp64Milli(toInt64(at), 'UTC') AS time,
    at AS time_ms,
    value,
    fromUnixTimestamp64Milli(toInt64(first_received), 'UTC') AS received_at
FROM (@distinct_reports@)
ARRAY JOIN names AS metric, readings AS value;

CREATE OR REPLACE VIEW device_hourly AS
WITH
    (SELECT max(rolled_up_before) FROM progress) AS raw_from,
    selected AS (SELECT * FROM reports @not_erased@)
SELECT
    device,
    metric,
    fromUnixTimestamp64Milli(toInt64(hour), 'UTC') AS time,
    hour AS time_ms,
    sum(total) / sum(samples) AS avg,
    min(low) AS min,
    max(high) AS max,
    sum(samples) AS count
FROM (
    SELECT device, metric, hour, samples, low, high, total
    FROM hourly FINAL @not_erased@ AND day < raw_from
    UNION ALL
    SELECT device, metric, intDiv(at, 3600000) * 3600000, 1, value, value, value
    FROM (@distinct_reports@)
    ARRAY JOIN names AS metric, readings AS value
    WHERE source_day >= raw_from
)
GROUP BY device, metric, hour;

CREATE OR REPLACE VIEW device_timeline AS
WITH selected AS (SELECT * FROM timeline @not_erased@ AND is_presence IN (0, 1))
SELECT
    device,
    fromUnixTimestamp64Milli(toInt64(at), 'UTC') AS time,
    at AS time_ms,
    toString(kind) AS kind,
    toString(before_state) AS previous_state,
    toString(after_state) AS state,
    after_reason AS reason,
    summary,
    details,
    fromUnixTimestamp64Milli(toInt64(first_received), 'UTC') AS received_at
FROM (@distinct_entries@);

CREATE OR REPLACE VIEW device_names AS
SELECT DISTINCT device FROM (
    SELECT device, max(received) AS last_received FROM reports GROUP BY device
    UNION ALL
    SELECT device, max(received) FROM hourly GROUP BY device
) AS stored
LEFT JOIN (SELECT device, max(cutoff) AS erased_before FROM erasures GROUP BY device) AS erased USING (device)
WHERE last_received >= ifNull(erased_before, 0);

CREATE OR REPLACE VIEW schema_version AS SELECT 2 AS version
