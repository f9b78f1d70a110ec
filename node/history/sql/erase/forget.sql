-- Run this only while no erasure is pending.
ALTER TABLE erasures DELETE WHERE cutoff < {before:UInt64}
