"""`holdfast config apply` and `export`: a cluster's identities and buckets as one file."""
