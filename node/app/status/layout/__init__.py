"""Implements the admin API's view of the layout, and the operator's changes to it."""
