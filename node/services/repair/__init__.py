"""Background repair: the repair queue, in-doubt writes, drive rebuilds, scrubs, redundancy scans and tombstones."""
