"""Tests with real S3 clients, nginx, the Helm chart and the packages."""
