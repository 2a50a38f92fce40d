"""The requests that applications send: ranges, users with policies, versions, copies, encryption and HTTPS."""
