-- Starts a mutation, which rewrites the files. `DELETE FROM` would only hide the rows.
ALTER TABLE {table:Identifier} DELETE
WHERE device IN {devices:Array(String)}
    AND received < transform(device, {devices:Array(String)}, {cutoffs:Array(UInt64)}, toUInt64(0))
