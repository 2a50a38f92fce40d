"""Describes the layout, the progress of a change, and what would improve it."""
