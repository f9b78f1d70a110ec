INSERT INTO reports (device, at, received, sequence, layout, readings) FORMAT RowBinary
