"""Tests in a real Docker engine. Run them with `scripts/test-engine.sh .venv/bin/pytest tests/containers`."""
