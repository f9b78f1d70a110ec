toUInt32(transform(device, {devices:Array(String)}, range(length({devices:Array(String)})), toUInt64(0)))
