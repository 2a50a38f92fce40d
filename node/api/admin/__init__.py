"""The admin API (/admin/v1): routes, JSON models, and the authentication that it shares with the console."""
