"""A standby: a second store that follows a whole primary, and can take its place (decision 0080)."""
