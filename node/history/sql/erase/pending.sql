-- A page of the erasures that still have rows. It also finds rows that a spool has delivered after a purge.
WITH candidates AS (SELECT device FROM erasures WHERE device > {after:String})
SELECT DISTINCT device, erased_before
FROM (
    SELECT device, min(received) AS first_received FROM reports WHERE device IN candidates GROUP BY device
    UNION ALL
    SELECT device, min(received) FROM hourly WHERE device IN candidates GROUP BY device
    UNION ALL
    SELECT device, min(received) FROM timeline WHERE is_presence IN (0, 1) AND device IN candidates GROUP BY device
) AS stored
JOIN (SELECT device, max(cutoff) AS erased_before FROM erasures GROUP BY device) AS erased USING (device)
WHERE first_received < erased_before
ORDER BY device
LIMIT {limit:UInt32}
