"""Tests of Holdfast against real servers: MinIO, SeaweedFS, Garage, Vault, Kubernetes, Prometheus and rsyslog."""
