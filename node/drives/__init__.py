"""The node's view of its local drives: format.json, classification at startup, and the gate for drive operations."""
