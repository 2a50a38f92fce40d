"""Authentication and authorization on a node: the replicated IAM directory, sessions, OpenID Connect and master
keys.
"""
