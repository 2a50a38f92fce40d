"""Steps that several handlers share: authorization, record access, event notifications and incoming replicas."""
