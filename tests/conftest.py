"""Of all tests: property tests have no deadline for an example, since a busy machine takes its time."""

from hypothesis import settings

settings.register_profile("holdfast", settings(), deadline=None)
settings.load_profile("holdfast")
