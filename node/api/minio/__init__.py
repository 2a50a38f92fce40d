"""MinIO's administration API (`mc admin`), served on the S3 port."""
