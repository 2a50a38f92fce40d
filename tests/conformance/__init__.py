"""S3 conformance tests, written independently with ceph/s3-tests (test_s3.py) as a reference.

Passing them does not mean passing that suite; docs/reference/s3.md has the results of a public suite.
The ceph/s3-tests cases below have no counterpart here. Their names omit the "test_" prefix.

First half of test_s3.py, up to multipart_copy_improper_range. Holdfast follows AWS where AWS differs:
    an empty continuation token is an error                 bucket_listv2_continuationtoken_empty
    an out-of-range presigned URL expiry is 400, not 403    object_raw_get_x_amz_expires_out_max_range,
                                                            _out_positive_range, object_raw_put_authenticated_expired
    an owner may create their bucket again                  bucket_recreate_overwrite_acl, bucket_recreate_new_acl
    no grants by email address                              bucket_acl_grant_email
    anonymous callers cannot list buckets                   list_buckets_anonymous
    a copy range past the end is InvalidArgument            multipart_copy_invalid_range
    a plain body requires Content-Length                    object_write_with_chunked_transfer_encoding
Write conditions that Holdfast supports and AWS does not (see test_conditional_writes.py):
    put_object_ifmatch_overwrite_existed_good, put_object_ifmatch_nonexisted_failed, put_object_ifnonmatch_good,
    put_object_ifnonmatch_failed
RGW extensions:
    account_usage, head_bucket_usage, bucket_head_extended, bucket_list_unordered, bucket_listv2_unordered,
    object_raw_get_x_amz_expires_not_expired_tenant, object_presigned_put_object_with_acl_tenant
Cases that fail with current botocore against any server:
    bucket_list_prefix_unreadable, object_set_get_unicode_metadata

Second half: cases that the suite marks as failing on AWS (88, plus 107 on access logging), RGW tenants (5),
Signature Version 2 (4), two storage classes (2), and 24 where AWS differs:
    a wrong SSE-C key is 403                                 encryption_sse_c_other_key,
                                                             encryption_sse_c_multipart_bad_download
    a missing part number is 416 InvalidPartNumber           the five that read by part number
    a malformed checksum is InvalidRequest, not BadDigest    object_checksum_sha256, object_checksum_crc64nvme,
                                                             multipart_checksum_sha256
    a plain GET from another origin is served                cors_origin_response, cors_presigned_url_non_preflight
    a copied part's SSE-C key does not apply to completion   copy_part_enc (3)
    a header whose value would be "false" is omitted         delete_marker_nonversioned, delete_marker_expiration
    others                                                   a bucket policy applies to the owner, a grant requires
                                                             s3:PutObjectAcl, torrents are discontinued, ...

Five of the six unmarked access logging cases expect behaviour that AWS does not document (test_access_logs.py has
the sixth):
    a key format is returned although none was set          put_bucket_logging
    other error codes, and no logging to the same bucket    put_bucket_logging_errors
    the target's owner needs a policy on the target         put_bucket_logging_permissions
    targets in another account                              put_bucket_logging_policy_wildcard
    a bucket policy without a resource                      bucket_logging_owner
"""
