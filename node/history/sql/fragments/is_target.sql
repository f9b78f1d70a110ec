device IN {devices:Array(String)}
AND received >= transform(device, {devices:Array(String)}, {since:Array(UInt64)}, toUInt64(0))
