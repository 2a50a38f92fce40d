"""Unit tests, which run without a real cluster."""
