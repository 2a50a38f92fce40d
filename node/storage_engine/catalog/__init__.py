"""A drive's metadata catalog: its RocksDB rows, the operations on them, and the sync that makes them durable."""
