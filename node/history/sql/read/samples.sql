-- `devices` must be in ascending order, so that a page reads only its own part of the table.
-- The start is inclusive. The result has one position more than the page, for `trim_samples`.
WITH
    matching AS (
        SELECT * FROM reports
        WHERE @is_target@
            AND at >= {from:UInt64} AND at < {to:UInt64}
            AND (device > {start_device:String} OR (device = {start_device:String} AND at >= {start_at:UInt64}))
            AND (empty({metrics:Array(String)}) OR hasAny(
                arrayPopBack(splitByChar('\n', CAST(layout AS String))),
                arrayConcat({metrics:Array(String)}, {aliases:Array(String)})
            ))
    ),
    -- Each time has at least one sample, but the previous page may have all samples of the first one.
    selected AS (
        SELECT * FROM matching
        WHERE (device, at) IN (SELECT DISTINCT device, at FROM matching ORDER BY device, at LIMIT {limit:UInt32} + 2)
    )
SELECT @device_index@ AS target, at, first_received, wanted.1 AS metric, value
FROM (
    SELECT device, at, first_received, ordinal, cityHash64(names) AS layout_hash, wanted, readings[wanted.2] AS value
    FROM (@distinct_reports@)
    ARRAY JOIN @wanted_metrics@ AS wanted
    WHERE (device, at, first_received) >= ({start_device:String}, {start_at:UInt64}, {start_received:UInt64})
    ORDER BY device, at, first_received
    LIMIT {limit:UInt32} + 1 WITH TIES
)
ORDER BY
    device, at, first_received,
    min(ordinal) OVER (PARTITION BY device, at, first_received, layout_hash), wanted.2, ordinal
