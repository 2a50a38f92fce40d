"""What all running code relies on: timeouts, metrics, logs, drive processes and adapters to the operating system.

The protocols in `interfaces` let the simulation replace the adapters.
"""
