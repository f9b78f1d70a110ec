-- The last device of the next roll-up step. An empty name means that the day is complete.
SELECT max(device) FROM (
    SELECT device FROM reports WHERE day = {day:UInt32} AND device > {after:String} ORDER BY device LIMIT {rows:UInt32}
)
