"""Plans erasure sets that share drives of any size."""
