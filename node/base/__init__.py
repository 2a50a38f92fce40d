"""Settings, limits, errors, and the rules and value types of S3 and of the commit protocol."""
