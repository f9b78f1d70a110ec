INSERT INTO erasures (device, cutoff) FORMAT RowBinary
