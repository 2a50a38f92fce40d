"""Declarative configuration: applies and exports a cluster's identities and buckets as one TOML file."""
