"""AWS-compatible identity and access management without I/O: signatures, policies, users, roles and sessions."""
