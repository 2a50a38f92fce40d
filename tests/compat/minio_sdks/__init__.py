"""Programs that call every public method of an SDK of MinIO; see tests/compat/test_minio_sdks.py."""
