"""Background jobs on objects: lifecycle, cold storage, inventory, rebalancing and rewrap."""
