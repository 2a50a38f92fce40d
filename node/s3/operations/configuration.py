"""Operation table entries for bucket configuration subresources."""

from __future__ import annotations

from node.s3.handlers import acl, configuration, inventory, object_lock, replication, website
from node.s3.handlers import policy as bucket_policy
from node.s3.operations.entry_builders import ACL_NOTE, configuration_entries, subresource_entry
from node.s3.types import Operation

CONFIGURATION: tuple[Operation, ...] = (
    *configuration_entries("BucketTagging", "s3:%sBucketTagging", configuration.TAGGING, "tagging"),
    subresource_entry("GetBucketPolicy", "GET", "s3:GetBucketPolicy", bucket_policy.get, "policy"),
    subresource_entry("PutBucketPolicy", "PUT", "s3:PutBucketPolicy", bucket_policy.put, "policy"),
    subresource_entry(
        "DeleteBucketPolicy", "DELETE", "s3:DeleteBucketPolicy", bucket_policy.delete, "policy"
    ),
    subresource_entry(
        "GetBucketPolicyStatus",
        "GET",
        "s3:GetBucketPolicyStatus",
        bucket_policy.status,
        "policyStatus",
    ),
    *configuration_entries(
        "PublicAccessBlock",
        "s3:%sBucketPublicAccessBlock",
        configuration.PUBLIC_ACCESS_BLOCK,
        "publicAccessBlock",
    ),
    *configuration_entries(
        "BucketOwnershipControls",
        "s3:%sBucketOwnershipControls",
        configuration.OWNERSHIP,
        "ownershipControls",
        note="the default is `BucketOwnerEnforced`; until a value is set, writes may also specify "
        "the ACL `private`",
    ),
    subresource_entry("GetBucketAcl", "GET", "s3:GetBucketAcl", acl.get_bucket, "acl"),
    subresource_entry("PutBucketAcl", "PUT", "s3:PutBucketAcl", acl.put_bucket, "acl", ACL_NOTE),
    *configuration_entries("BucketCors", "s3:%sBucketCORS", configuration.CORS, "cors"),
    subresource_entry(
        "GetBucketRequestPayment",
        "GET",
        "s3:GetBucketRequestPayment",
        configuration.REQUEST_PAYMENT.get,
        "requestPayment",
    ),
    subresource_entry(
        "PutBucketRequestPayment",
        "PUT",
        "s3:PutBucketRequestPayment",
        configuration.put_request_payment,
        "requestPayment",
        "owner's account only. With `Requester`, other accounts must send "
        "`x-amz-request-payer`. There is no billing; the access logs record each requester's "
        "usage",
    ),
    subresource_entry(
        "GetBucketLogging", "GET", "s3:GetBucketLogging", configuration.LOGGING.get, "logging"
    ),
    subresource_entry(
        "PutBucketLogging",
        "PUT",
        "s3:PutBucketLogging",
        configuration.put_logging,
        "logging",
        "the target bucket must have the same owner and be writable by the caller; `TargetGrants` returns 501",
    ),
    *configuration_entries(
        "BucketAccelerateConfiguration",
        "s3:%sAccelerateConfiguration",
        configuration.ACCELERATE,
        "accelerate",
        deletes=False,
        note="always suspended; `Enabled` returns 501",
    ),
    subresource_entry(
        "GetBucketNotificationConfiguration",
        "GET",
        "s3:GetBucketNotification",
        configuration.NOTIFICATION.get,
        "notification",
    ),
    subresource_entry(
        "PutBucketNotificationConfiguration",
        "PUT",
        "s3:PutBucketNotification",
        configuration.put_notification,
        "notification",
        "destinations are the configured webhooks; events report created and removed objects",
    ),
    subresource_entry(
        "GetBucketWebsite",
        "GET",
        "s3:GetBucketWebsite",
        website.CONFIGURATION.get,
        "website",
    ),
    subresource_entry(
        "PutBucketWebsite",
        "PUT",
        "s3:PutBucketWebsite",
        website.put,
        "website",
        "requires `HOLDFAST_WEBSITE_DOMAIN`; pages are served at `BUCKET.<website domain>`",
    ),
    subresource_entry(
        "DeleteBucketWebsite",
        "DELETE",
        "s3:DeleteBucketWebsite",
        website.CONFIGURATION.delete,
        "website",
    ),
    *configuration_entries(
        "BucketEncryption", "s3:%sEncryptionConfiguration", configuration.ENCRYPTION, "encryption"
    ),
    subresource_entry(
        "GetBucketReplication",
        "GET",
        "s3:GetReplicationConfiguration",
        configuration.REPLICATION.get,
        "replication",
    ),
    subresource_entry(
        "PutBucketReplication",
        "PUT",
        "s3:PutReplicationConfiguration",
        replication.put,
        "replication",
        "destinations are `arn:aws:s3:TARGET::BUCKET` with a configured remote target; "
        "requires `iam:PassRole`; `ReplicaModifications`, `ReplicationTime` and `Metrics` "
        "return 501",
    ),
    subresource_entry(
        "DeleteBucketReplication",
        "DELETE",
        "s3:PutReplicationConfiguration",
        configuration.REPLICATION.delete,
        "replication",
    ),
    subresource_entry(
        "GetBucketLifecycleConfiguration",
        "GET",
        "s3:GetLifecycleConfiguration",
        configuration.get_lifecycle,
        "lifecycle",
    ),
    subresource_entry(
        "PutBucketLifecycleConfiguration",
        "PUT",
        "s3:PutLifecycleConfiguration",
        configuration.put_lifecycle,
        "lifecycle",
        "transitions use the storage classes in `HOLDFAST_STORAGE_CLASSES`",
    ),
    subresource_entry(
        "DeleteBucketLifecycle",
        "DELETE",
        "s3:PutLifecycleConfiguration",
        configuration.LIFECYCLE.delete,
        "lifecycle",
    ),
    subresource_entry(
        "GetBucketInventoryConfiguration",
        "GET",
        "s3:GetInventoryConfiguration",
        inventory.get,
        "inventory id",
        optional="continuation-token",
    ),
    subresource_entry(
        "PutBucketInventoryConfiguration",
        "PUT",
        "s3:PutInventoryConfiguration",
        inventory.put,
        "inventory",
        "CSV only (`ORC` and `Parquet` return 501); the destination bucket must have the "
        "same owner and be writable by the caller",
        optional="id",
    ),
    subresource_entry(
        "ListBucketInventoryConfigurations",
        "GET",
        "s3:GetInventoryConfiguration",
        inventory.list_all,
        "inventory",
        optional="continuation-token",
    ),
    subresource_entry(
        "DeleteBucketInventoryConfiguration",
        "DELETE",
        "s3:PutInventoryConfiguration",
        inventory.delete,
        "inventory",
        optional="id",
    ),
    subresource_entry(
        "GetObjectLockConfiguration",
        "GET",
        "s3:GetBucketObjectLockConfiguration",
        object_lock.get_configuration,
        "object-lock",
    ),
    subresource_entry(
        "PutObjectLockConfiguration",
        "PUT",
        "s3:PutBucketObjectLockConfiguration",
        object_lock.put_configuration,
        "object-lock",
    ),
)
