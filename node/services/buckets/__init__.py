"""Bucket-level services: configuration, listings, usage, quotas, encryption, access logs and event outboxes.

It also has the system documents that store such state, and the pause switch of repair.
"""
