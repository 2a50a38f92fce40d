"""Our own cases about what clients expect of any S3 server, written with ceph/s3-tests (test_s3.py) at hand.

That they pass says nothing of that suite: what a run of a public one gave is in docs/S3_COMPATIBILITY.md. These of its
cases have none here in their place, by their names there without "test_":

AWS itself answers otherwise, and so does Holdfast:
    an empty continuation token is an error                 bucket_listv2_continuationtoken_empty
    a link whose time is out of range is a 400, no 403      object_raw_get_x_amz_expires_out_range_zero, _out_max_range,
                                                            _out_positive_range, object_raw_put_authenticated_expired
    an owner may make his bucket again                      bucket_recreate_overwrite_acl, bucket_recreate_new_acl
    no grants by e-mail address                             bucket_acl_grant_email
    nobody in particular has no buckets to list             list_buckets_anonymous
    a range behind a source's end is an InvalidArgument     multipart_copy_invalid_range
    a plain body has to say its length                      object_write_with_chunked_transfer_encoding
Conditions that AWS does not take on writes, and Holdfast does (test_conditional_writes.py):
    put_object_ifmatch_overwrite_existed_good, put_object_ifmatch_nonexisted_failed, put_object_ifnonmatch_good,
    put_object_ifnonmatch_failed
Extensions of RGW:
    account_usage, head_bucket_usage, bucket_head_extended, bucket_list_unordered, bucket_listv2_unordered,
    object_raw_get_x_amz_expires_not_expired_tenant, object_presigned_put_object_with_acl_tenant
Lost on the way through today's botocore, whatever a server answers:
    bucket_list_prefix_unreadable, object_set_get_unicode_metadata

So far the first half, up to multipart_copy_improper_range. Of the second half, what the suite marks as failing on AWS
(88, and 107 about access logging), tenants of RGW (5), signatures of version 2 (4), two storage classes (2), and these,
which AWS answers otherwise (24):
    the key for SSE-C is another one: 403                    encryption_sse_c_other_key,
                                                             encryption_sse_c_multipart_bad_download
    a part that an object lacks: 416 InvalidPartNumber       the five that read by part number
    a checksum that is none: InvalidRequest, no BadDigest    object_checksum_sha256, object_checksum_crc64nvme,
                                                             multipart_checksum_sha256
    a plain GET from a foreign origin is served              cors_origin_response, cors_presigned_url_non_preflight
    a copied part's SSE-C key is not for the completion      copy_part_enc (3)
    a header that would say "false" is left out              delete_marker_nonversioned, delete_marker_expiration
    others                                                   the owner is asked by his own bucket policy, a grant needs
                                                             s3:PutObjectAcl, torrents are gone, ...

Left out as well are five of the six about access logging that the suite does not mark (the sixth is in
test_access_logs.py). They want what is not in AWS's documentation:
    a format of names is shown that nobody set              put_bucket_logging
    other error codes, none into the bucket itself          put_bucket_logging_errors
    the target's own owner needs a policy there             put_bucket_logging_permissions
    targets of another account                              put_bucket_logging_policy_wildcard
    a bucket policy without a resource                      bucket_logging_owner
"""
