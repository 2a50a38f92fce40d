"""The rebuild of replacement drives."""
