"""The implementations of the object store's operations, one module for each group of operations."""
