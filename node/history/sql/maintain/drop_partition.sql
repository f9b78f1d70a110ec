-- By default, ClickHouse rejects this for a partition above 50 GB.
ALTER TABLE {table:Identifier} DROP PARTITION {number:UInt32} SETTINGS max_partition_size_to_drop = 0
