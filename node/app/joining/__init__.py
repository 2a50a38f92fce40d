"""Adds a machine to a running cluster: `holdfast node invite` and `holdfast serve --join` (decision 0054)."""
