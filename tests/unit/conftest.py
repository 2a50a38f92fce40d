from tests.fakes.short_collections import short_collections  # noqa: F401
