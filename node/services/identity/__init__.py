"""Authentication and authorization on a node: the IAM directory, sessions, OpenID Connect and master keys."""
