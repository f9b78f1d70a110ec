-- A page of the devices that have values in a time range, registered or not. It can include erased devices.
SELECT DISTINCT device FROM (
    SELECT DISTINCT device FROM reports
    WHERE device > {after:String} AND at >= {from:UInt64} AND at < {to:UInt64}
    ORDER BY device LIMIT {limit:UInt32}
    UNION ALL
    SELECT DISTINCT device FROM hourly
    WHERE device > {after:String} AND hour >= {from:UInt64} AND hour < {to:UInt64}
    ORDER BY device LIMIT {limit:UInt32}
)
ORDER BY device
LIMIT {limit:UInt32}
