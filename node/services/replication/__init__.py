"""Replication to remote targets: its queue, senders and resync scans."""
