"""The table of S3 operations, with the route, permission and handler of each."""
