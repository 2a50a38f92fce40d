"""S3 wire formats: headers, request bodies, forms and XML documents."""
