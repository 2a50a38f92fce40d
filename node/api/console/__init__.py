"""The web console: server-rendered pages, static files, and the /api endpoints that its scripts call."""
