"""Builds a node from its settings, and runs its processes and background jobs."""
