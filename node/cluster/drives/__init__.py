"""Manages a node's local drives: their format.json, their classification at startup, requests and health checks."""
