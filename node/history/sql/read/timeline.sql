WITH
    matching AS (
        SELECT * FROM timeline
        WHERE is_presence IN (0, 1) AND @is_target@
            AND at >= {from:UInt64} AND at < {to:UInt64} AND at <= {until_at:UInt64}
            AND (empty({kinds:Array(UInt8)}) OR has({kinds:Array(UInt8)}, toUInt8(kind)))
    ),
    -- The previous page may have all entries of the first time.
    selected AS (
        SELECT * FROM matching
        WHERE at IN (SELECT DISTINCT at FROM matching ORDER BY at DESC LIMIT {limit:UInt32} + 1)
    )
SELECT
    at, first_received, kind, is_presence,
    before_state, before_reason, before_since, after_state, after_reason, after_since, summary, details
FROM (@distinct_entries@)
WHERE (at, first_received) <= ({until_at:UInt64}, {until_received:UInt64})
-- Within a millisecond, the embedded store lists stream events last. Pagination needs a total order.
ORDER BY at DESC, first_received DESC, kind = 'event', ordinal DESC, summary, details
LIMIT {limit:UInt32}
