"""Authorization of S3 requests: bucket policies, ACLs, condition keys, Requester Pays and replication roles."""
