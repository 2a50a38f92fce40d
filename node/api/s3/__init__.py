"""The S3 API: routing, admission control, authorization, operation handlers and wire formats."""
