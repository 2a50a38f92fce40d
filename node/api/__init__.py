"""The APIs: they parse, authenticate and authorize requests, and call the services."""
