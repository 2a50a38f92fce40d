"""The scheduler of background jobs. CONTRIBUTING.md explains how to add a job."""
