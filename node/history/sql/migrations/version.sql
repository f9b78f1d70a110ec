-- The last migration of this server. Error 60 (unknown table) or 81 (unknown database) means 0.
SELECT toUInt32(version) FROM schema_version
