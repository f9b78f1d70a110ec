INSERT INTO timeline (
    device, device_key, at, received, sequence, kind, is_presence,
    before_state, before_reason, before_since, after_state, after_reason, after_since, summary, details
) FORMAT RowBinary
