"""Functions that build a node's data path, object store and background jobs."""
