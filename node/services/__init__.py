"""Identities, buckets and objects, and the background jobs that maintain them."""
