"""The collection of tombstones that no drive needs any more."""
