"""What handlers of several operations share."""
