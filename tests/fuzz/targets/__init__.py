"""One fuzz target per module."""
