"""`holdfast bucket rewind`: makes earlier versions current again, through S3 and with the caller's permissions."""
