"""Background jobs on objects: lifecycle, cold storage, inventory and rewrap."""
