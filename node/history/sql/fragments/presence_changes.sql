-- An empty device list selects by the key range alone.
SELECT DISTINCT device, at, sequence, before_state, before_reason, before_since, after_state
FROM timeline @not_erased@
    AND is_presence = 1
    AND at > {after:UInt64}
    AND device_key BETWEEN {first_key:UInt64} AND {last_key:UInt64}
    AND (empty({devices:Array(String)}) OR (@is_target@))
