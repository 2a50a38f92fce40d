"""Handlers for the calls of other nodes, and identity broadcasts."""
