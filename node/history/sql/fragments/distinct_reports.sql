-- Yields each report of `selected` once, with its first arrival, like `sort_and_dedup` of the embedded store.
-- Equal reports without a device timestamp are separate measurements, unless they have the same sequence.
SELECT
    device, at, first_received, readings,
    arrayPopBack(splitByChar('\n', CAST(layout AS String))) AS names,
    copy.1 AS source_day,
    copy.2 AS ordinal
FROM (
    SELECT
        device, at, layout, readings,
        min(received) AS first_received,
        (min(first_day), min(sequence)) AS original,
        arraySort(groupArrayIf((first_day, sequence), received = at)) AS untimed
    FROM selected
    GROUP BY device, at, layout, readings
)
ARRAY JOIN arrayPushFront(
    arrayPopFront(arrayFilter((row, attempt) -> attempt = 1, untimed, arrayEnumerateUniq(untimed.2))),
    original
) AS copy
