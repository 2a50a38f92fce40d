"""The FastAPI routes of /admin/v1, grouped by topic. `router.py` assembles them."""
