"""A client for remote S3 endpoints, used by replication, cold storage and migration."""
