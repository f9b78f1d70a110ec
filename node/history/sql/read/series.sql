-- Each source day counts once: through `hourly` before `raw_from`, and otherwise through `reports`.
-- A row with `is_omitted` only signals that a device adds more than `names_max` rows.
WITH
    assumeNotNull((
        SELECT if(
            {from:UInt64} % 3600000 = 0 AND {to:UInt64} % 3600000 = 0 AND {step:UInt64} % 3600000 = 0,
            max(rolled_up_before),
            max(expired_before)
        )
        FROM progress
    )) AS raw_from,
    matching AS (SELECT * FROM reports WHERE @is_target@ AND at >= {from:UInt64} AND at < {to:UInt64}),
    -- Earlier days are read only where they can hold the original of a resent report.
    recent AS (SELECT * FROM matching WHERE at >= (SELECT minOrNull(at) FROM matching WHERE day >= raw_from)),
    -- Deduplication is expensive, so only the hours with a repeated time get it. All reads must see the same parts.
    ambiguous AS (
        SELECT device, intDiv(at, 3600000) AS hour_number FROM recent
        GROUP BY device, hour_number
        HAVING max(day) >= raw_from AND count() > arrayUniq(groupArray(toUInt32(at % 3600000)))
    ),
    selected AS (SELECT * FROM recent WHERE (device, intDiv(at, 3600000)) IN ambiguous),
    distinct_reports AS (
        SELECT device, at, names, readings FROM (@distinct_reports@) WHERE source_day >= raw_from
        UNION ALL
        SELECT device, at, arrayPopBack(splitByChar('\n', CAST(layout AS String))) AS names, readings
        FROM matching
        WHERE day >= raw_from AND first_day >= raw_from AND (device, intDiv(at, 3600000)) NOT IN ambiguous
    ),
    hours AS (
        SELECT device, hour, groupArray(metric) AS names, groupArray((samples, low, high, total)) AS summaries
        FROM hourly FINAL
        WHERE @is_target@
            AND hour >= {from:UInt64} AND hour < {to:UInt64}
            AND day < raw_from
            AND (empty({metrics:Array(String)}) OR metric IN {metrics:Array(String)} OR metric IN {aliases:Array(String)})
        GROUP BY device, hour, day
    ),
    parts AS (
        SELECT device, hour AS time, wanted.1 AS name, summaries[wanted.2] AS summary
        FROM hours
        ARRAY JOIN @wanted_metrics@ AS wanted
        UNION ALL
        SELECT device, at, wanted.1, (toUInt64(1), readings[wanted.2], readings[wanted.2], readings[wanted.2])
        FROM distinct_reports
        ARRAY JOIN @wanted_metrics@ AS wanted
    )
SELECT target, start, name, bucket_count, bucket_min, bucket_max, bucket_sum, place > {names_max:UInt32} AS is_omitted
FROM (
    SELECT
        if({by_device:Bool}, @device_index@, 0) AS target,
        {from:UInt64} + intDiv(toUInt64(time - {from:UInt64}), {step:UInt64}) * {step:UInt64} AS start,
        name,
        sum(summary.1) AS bucket_count,
        min(summary.2) AS bucket_min,
        max(summary.3) AS bucket_max,
        sum(summary.4) AS bucket_sum,
        row_number() OVER (PARTITION BY min(device) ORDER BY name) AS place
    FROM parts
    GROUP BY target, start, name
)
WHERE place <= {names_max:UInt32} + 1
ORDER BY target, start, name
LIMIT {limit:UInt32}
SETTINGS do_not_merge_across_partitions_select_final = 1, max_bytes_before_external_group_by = 500000000,
    enable_shared_storage_snapshot_in_query = 1
