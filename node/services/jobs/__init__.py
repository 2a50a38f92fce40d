"""The scheduler for all background work. docs/operate/jobs.md explains how to add a job."""
