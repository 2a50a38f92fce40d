"""The one test of `make test` that runs a real cluster."""
