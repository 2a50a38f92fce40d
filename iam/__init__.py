"""AWS-compatible identity and access management without I/O: request signatures, policies, users, roles and
sessions.
"""
