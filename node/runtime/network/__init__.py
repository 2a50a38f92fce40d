"""Name lookups, certificates and outgoing HTTP requests."""
