"""Moves keys between erasure sets when the layout changes. `job` is the entry point."""
