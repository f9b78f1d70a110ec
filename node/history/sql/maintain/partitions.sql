-- `number` is YYYYMM for `hourly`, and a day for the other tables. `end_day` is exclusive.
SELECT
    table,
    toUInt32OrZero(partition_id) AS number,
    toUInt32(if(table = 'hourly', toUInt32(addMonths(YYYYMMDDToDate(number * 100 + 1), 1)), number + 1)) AS end_day,
    sum(bytes_on_disk) AS size
FROM system.parts
WHERE database = currentDatabase() AND table IN ('reports', 'hourly', 'timeline') AND active AND rows > 0
GROUP BY table, number
ORDER BY table, number
