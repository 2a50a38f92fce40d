"""The repair queue, which lists the writes that some drives missed."""
