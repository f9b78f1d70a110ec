INSERT INTO progress SELECT {rolled_up_before:UInt32}, least({expired_before:UInt32}, {rolled_up_before:UInt32})
