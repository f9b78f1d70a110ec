SELECT
    toUInt64(toUnixTimestamp64Milli(now64())) AS server_time,
    max(rolled_up_before) AS rolled_up,
    max(expired_before) AS expired
FROM progress
