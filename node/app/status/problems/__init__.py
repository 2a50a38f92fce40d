"""Builds the one list of problems behind the status, the console, the alerts and `holdfast_problem`."""
