-- A change exactly at the start of a bucket belongs to the previous one. Changes after `to` share one bucket.
SELECT
    if(
        at <= {to:UInt64},
        {after:UInt64} + intDiv(toUInt64(at - 1 - {after:UInt64}), {step:UInt64}) * {step:UInt64},
        {to:UInt64}
    ) AS start,
    countIf(before_state != 'offline' AND after_state = 'offline') AS went,
    countIf(before_state = 'offline' AND after_state NOT IN ('', 'offline')) AS came,
    countIf(before_state = 'offline' AND after_state = '') AS deleted
FROM (@presence_changes@)
GROUP BY start
ORDER BY start
