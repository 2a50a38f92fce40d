"""Background jobs on objects: lifecycle, cold storage, replication, notifications, inventory, rebalancing, rewrap."""
