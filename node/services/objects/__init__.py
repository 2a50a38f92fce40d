"""The object layer: buckets, objects, versions, multipart uploads and object lock. Start with `store`."""
