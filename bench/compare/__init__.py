"""Measures Holdfast beside real MinIO, Garage and SeaweedFS clusters."""
