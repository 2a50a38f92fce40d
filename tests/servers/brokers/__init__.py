"""Real message brokers, each with a consumer."""
