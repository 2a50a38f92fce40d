"""Bucket events: durable outboxes, their delivery, and feeds for listeners."""
