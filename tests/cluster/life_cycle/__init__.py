"""Drives real nodes through the events in the life of a small installation."""
