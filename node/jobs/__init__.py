"""The scheduler for all background work. docs/JOBS.md explains how to add a job."""
