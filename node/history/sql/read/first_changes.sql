SELECT device, earliest.1 AS time, earliest.2 AS state, earliest.3 AS reason, earliest.4 AS since, is_deleted
FROM (
    SELECT
        device,
        -- The order of `FirstChange::merge`.
        argMin((at, before_state, before_reason, before_since), (at, before_state != '', before_since, sequence)) AS earliest,
        max(after_state = '') AS is_deleted
    FROM (@presence_changes@)
    GROUP BY device
)
LIMIT {limit:UInt32}
