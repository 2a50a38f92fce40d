"""Node configuration: the settings, their sources (flags, environment, file), parsing and validation."""
