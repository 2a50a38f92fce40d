"""Runs the tests in stages, and records what they cost. See docs/design/testing.md."""
