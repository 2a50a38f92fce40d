"""The console's server-rendered pages, grouped by menu section, and the login pages."""
