"""Value types and rules of the S3 data model, shared by the API layers, the object layer and the jobs. No I/O."""
