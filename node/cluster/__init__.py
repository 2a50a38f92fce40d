"""Turns the drives of many nodes into one store of records and shards, with quorums."""
