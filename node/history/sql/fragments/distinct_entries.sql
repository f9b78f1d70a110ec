-- Yields each entry of `selected` once. Equal entries that arrive later are resent messages.
SELECT * EXCEPT (arrivals), ordinal
FROM (
    SELECT
        device, at, kind, is_presence, before_state, before_reason, before_since,
        after_state, after_reason, after_since, summary, details,
        min(received) AS first_received,
        groupArray((received, sequence)) AS arrivals
    FROM selected
    GROUP BY ALL
)
ARRAY JOIN arrayDistinct(arrayFilter(arrival -> arrival.1 = first_received, arrivals).2) AS ordinal
