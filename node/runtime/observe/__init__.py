"""Observability of a node: metrics, alerts, health checks, logs, the audit log and failure prediction."""
