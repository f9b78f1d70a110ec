INSERT INTO claims SELECT {identity:String}, toUnixTimestamp64Micro(now64(6))
