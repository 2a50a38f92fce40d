"""Functions that several S3 handlers share: authorization, record access, event notifications and incoming replicas."""
