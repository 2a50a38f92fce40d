"""What can be set of a bucket."""

from __future__ import annotations

from node.s3.handlers import acl, configuration, inventory, object_lock, replication, website
from node.s3.handlers import policy as bucket_policy
from node.s3.operations.rows import ACL_NOTE, document, setting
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
        note="`BucketOwnerEnforced` unless another one is set; until then, writes may ask for the ACL `private`",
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
        "by the owner's account; with `Requester`, others must send `x-amz-request-payer`. Nobody is billed: "
        "usage by requester is in the access logs",
    ),
    setting("GetBucketLogging", "GET", "s3:GetBucketLogging", configuration.LOGGING.get, "logging"),
    setting(
        "PutBucketLogging",
        "PUT",
        "s3:PutBucketLogging",
        configuration.put_logging,
        "logging",
        "into a bucket of the same owner where the caller may write; grants answer 501",
    ),
    *document(
        "BucketAccelerateConfiguration",
        "s3:%sAccelerateConfiguration",
        configuration.ACCELERATE,
        "accelerate",
        deletes=False,
        note="off; `Enabled` answers 501",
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
        "queues are the server's webhooks; events of created and removed objects",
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
        "where the server has a website domain; pages are at `BUCKET.<website domain>`",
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
        "destinations are `arn:aws:s3:TARGET::BUCKET`, where the server has the target; passing the role needs "
        "`iam:PassRole`; "
        "`ReplicaModifications`, `ReplicationTime` and `Metrics` answer 501",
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
        "transitions to the classes of `HOLDFAST_STORAGE_CLASSES`",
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
        "as CSV, into a bucket of the same owner where the caller may write; `ORC` and `Parquet` answer 501",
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
