"""A drive's catalog: rows in RocksDB, the verbs on them, and the flush that makes them durable."""
