"""Operation table entries for bucket configuration subresources."""

from __future__ import annotations

from node.s3.handlers import acl, configuration, inventory, object_lock, replication, website
from node.s3.handlers import policy as bucket_policy
from node.s3.operations.entry_builders import ACL_NOTE, document, setting
from node.s3.types import Operation

CONFIGURATION: tuple[Operation, ...] = (
    *document("BucketTagging", "s3:%sBucketTagging", configuration.TAGGING, "tagging"),
    setting("GetBucketPolicy", "GET", "s3:GetBucketPolicy", bucket_policy.get, "policy"),
    setting("PutBucketPolicy", "PUT", "s3:PutBucketPolicy", bucket_policy.put, "policy"),
    setting(
        "DeleteBucketPolicy", "DELETE", "s3:DeleteBucketPolicy", bucket_policy.delete, "policy"
    ),
    setting(
        "GetBucketPolicyStatus",
        "GET",
        "s3:GetBucketPolicyStatus",
        bucket_policy.status,
        "policyStatus",
    ),
    *document(
        "PublicAccessBlock",
        "s3:%sBucketPublicAccessBlock",
        configuration.PUBLIC_ACCESS_BLOCK,
        "publicAccessBlock",
    ),
    *document(
        "BucketOwnershipControls",
        "s3:%sBucketOwnershipControls",
        configuration.OWNERSHIP,
        "ownershipControls",
        note="the default is `BucketOwnerEnforced`; until a value is set, writes may also specify "
        "the ACL `private`",
    ),
    setting("GetBucketAcl", "GET", "s3:GetBucketAcl", acl.get_bucket, "acl"),
    setting("PutBucketAcl", "PUT", "s3:PutBucketAcl", acl.put_bucket, "acl", ACL_NOTE),
    *document("BucketCors", "s3:%sBucketCORS", configuration.CORS, "cors"),
    setting(
        "GetBucketRequestPayment",
        "GET",
        "s3:GetBucketRequestPayment",
        configuration.REQUEST_PAYMENT.get,
        "requestPayment",
    ),
    setting(
        "PutBucketRequestPayment",
        "PUT",
        "s3:PutBucketRequestPayment",
        configuration.put_request_payment,
        "requestPayment",
        "owner's account only. With `Requester`, other accounts must send "
        "`x-amz-request-payer`. There is no billing; the access logs record each requester's "
        "usage",
    ),
    setting("GetBucketLogging", "GET", "s3:GetBucketLogging", configuration.LOGGING.get, "logging"),
    setting(
        "PutBucketLogging",
        "PUT",
        "s3:PutBucketLogging",
        configuration.put_logging,
        "logging",
        "the target bucket must have the same owner and be writable by the caller; `TargetGrants` returns 501",
    ),
    *document(
        "BucketAccelerateConfiguration",
        "s3:%sAccelerateConfiguration",
        configuration.ACCELERATE,
        "accelerate",
        deletes=False,
        note="always suspended; `Enabled` returns 501",
    ),
    setting(
        "GetBucketNotificationConfiguration",
        "GET",
        "s3:GetBucketNotification",
        configuration.NOTIFICATION.get,
        "notification",
    ),
    setting(
        "PutBucketNotificationConfiguration",
        "PUT",
        "s3:PutBucketNotification",
        configuration.put_notification,
        "notification",
        "destinations are the configured webhooks; events report created and removed objects",
    ),
    setting(
        "GetBucketWebsite",
        "GET",
        "s3:GetBucketWebsite",
        website.CONFIGURATION.get,
        "website",
    ),
    setting(
        "PutBucketWebsite",
        "PUT",
        "s3:PutBucketWebsite",
        website.put,
        "website",
        "requires `HOLDFAST_WEBSITE_DOMAIN`; pages are served at `BUCKET.<website domain>`",
    ),
    setting(
        "DeleteBucketWebsite",
        "DELETE",
        "s3:DeleteBucketWebsite",
        website.CONFIGURATION.delete,
        "website",
    ),
    *document(
        "BucketEncryption", "s3:%sEncryptionConfiguration", configuration.ENCRYPTION, "encryption"
    ),
    setting(
        "GetBucketReplication",
        "GET",
        "s3:GetReplicationConfiguration",
        configuration.REPLICATION.get,
        "replication",
    ),
    setting(
        "PutBucketReplication",
        "PUT",
        "s3:PutReplicationConfiguration",
        replication.put,
        "replication",
        "destinations are `arn:aws:s3:TARGET::BUCKET` with a configured remote target; "
        "requires `iam:PassRole`; `ReplicaModifications`, `ReplicationTime` and `Metrics` "
        "return 501",
    ),
    setting(
        "DeleteBucketReplication",
        "DELETE",
        "s3:PutReplicationConfiguration",
        configuration.REPLICATION.delete,
        "replication",
    ),
    setting(
        "GetBucketLifecycleConfiguration",
        "GET",
        "s3:GetLifecycleConfiguration",
        configuration.get_lifecycle,
        "lifecycle",
    ),
    setting(
        "PutBucketLifecycleConfiguration",
        "PUT",
        "s3:PutLifecycleConfiguration",
        configuration.put_lifecycle,
        "lifecycle",
        "transitions use the storage classes in `HOLDFAST_STORAGE_CLASSES`",
    ),
    setting(
        "DeleteBucketLifecycle",
        "DELETE",
        "s3:PutLifecycleConfiguration",
        configuration.LIFECYCLE.delete,
        "lifecycle",
    ),
    setting(
        "GetBucketInventoryConfiguration",
        "GET",
        "s3:GetInventoryConfiguration",
        inventory.get,
        "inventory id",
        optional="continuation-token",
    ),
    setting(
        "PutBucketInventoryConfiguration",
        "PUT",
        "s3:PutInventoryConfiguration",
        inventory.put,
        "inventory",
        "CSV only (`ORC` and `Parquet` return 501); the destination bucket must have the "
        "same owner and be writable by the caller",
        optional="id",
    ),
    setting(
        "ListBucketInventoryConfigurations",
        "GET",
        "s3:GetInventoryConfiguration",
        inventory.list_all,
        "inventory",
        optional="continuation-token",
    ),
    setting(
        "DeleteBucketInventoryConfiguration",
        "DELETE",
        "s3:PutInventoryConfiguration",
        inventory.delete,
        "inventory",
        optional="id",
    ),
    setting(
        "GetObjectLockConfiguration",
        "GET",
        "s3:GetBucketObjectLockConfiguration",
        object_lock.get_configuration,
        "object-lock",
    ),
    setting(
        "PutObjectLockConfiguration",
        "PUT",
        "s3:PutBucketObjectLockConfiguration",
        object_lock.put_configuration,
        "object-lock",
    ),
)
