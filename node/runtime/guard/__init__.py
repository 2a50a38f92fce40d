"""Resilience for every call: deadlines, concurrency limits, circuit breakers, retry budgets and their policies."""
