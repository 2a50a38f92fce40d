"""Operation table entries that get, put and delete a bucket's settings, such as its policy or lifecycle rules."""

from __future__ import annotations

from node.api.s3.handlers import (
    acl,
    bucket_configuration,
    bucket_encryption,
    inventory,
    object_lock,
    policy,
    replication,
    website,
)
from node.api.s3.operations.condition_keys import acl_condition_keys
from node.api.s3.operations.entry_builders import (
    ACL_NOTE,
    define_get_put_delete,
    define_subresource,
)
from node.api.s3.types import Operation

BUCKET_SUBRESOURCES: tuple[Operation, ...] = (
    *define_get_put_delete(
        "BucketTagging",
        "tagging",
        "s3:%sBucketTagging",
        *bucket_configuration.TAGGING.get_put_delete_handlers,
    ),
    define_subresource("GetBucketPolicy", "GET /bucket?policy", policy.get_policy),
    define_subresource("PutBucketPolicy", "PUT /bucket?policy", policy.put_policy),
    define_subresource("DeleteBucketPolicy", "DELETE /bucket?policy", policy.delete_policy),
    define_subresource(
        "GetBucketPolicyStatus", "GET /bucket?policyStatus", policy.get_policy_status
    ),
    *define_get_put_delete(
        "PublicAccessBlock",
        "publicAccessBlock",
        "s3:%sBucketPublicAccessBlock",
        *bucket_configuration.PUBLIC_ACCESS_BLOCK.get_put_delete_handlers,
    ),
    *define_get_put_delete(
        "BucketOwnershipControls",
        "ownershipControls",
        "s3:%sBucketOwnershipControls",
        *bucket_configuration.OWNERSHIP.get_put_delete_handlers,
        note="the default is `BucketOwnerEnforced`; until a value is set, writes may also specify "
        "the ACL `private`",
    ),
    define_subresource("GetBucketAcl", "GET /bucket?acl", acl.get_bucket_acl),
    define_subresource(
        "PutBucketAcl",
        "PUT /bucket?acl",
        acl.put_bucket_acl,
        note=ACL_NOTE,
        conditions=acl_condition_keys,
    ),
    *define_get_put_delete(
        "BucketCors", "cors", "s3:%sBucketCORS", *bucket_configuration.CORS.get_put_delete_handlers
    ),
    *define_get_put_delete(
        "BucketRequestPayment",
        "requestPayment",
        "s3:%sBucketRequestPayment",
        bucket_configuration.REQUEST_PAYMENT.get,
        bucket_configuration.put_request_payment,
        note="owner's account only. With `Requester`, other accounts must send "
        "`x-amz-request-payer`. There is no billing; the access logs record each requester's usage",
    ),
    *define_get_put_delete(
        "BucketLogging",
        "logging",
        "s3:%sBucketLogging",
        bucket_configuration.LOGGING.get,
        bucket_configuration.put_logging,
        note="the target bucket must have the same owner and be writable by the caller; `TargetGrants` returns 501",
    ),
    *define_get_put_delete(
        "BucketAccelerateConfiguration",
        "accelerate",
        "s3:%sAccelerateConfiguration",
        bucket_configuration.ACCELERATE.get,
        bucket_configuration.ACCELERATE.put,
        note="always suspended; `Enabled` returns 501",
    ),
    *define_get_put_delete(
        "BucketNotificationConfiguration",
        "notification",
        "s3:%sBucketNotification",
        bucket_configuration.NOTIFICATION.get,
        bucket_configuration.put_notification,
        note="destinations are the configured webhooks and brokers; events report "
        "created, removed, tagged, expired and accessed objects",
    ),
    define_subresource("GetBucketWebsite", "GET /bucket?website", website.CONFIGURATION.get),
    define_subresource(
        "PutBucketWebsite",
        "PUT /bucket?website",
        website.put_website,
        note="requires `HOLDFAST_WEBSITE_DOMAIN`; pages are served at `BUCKET.<website domain>`",
    ),
    define_subresource(
        "DeleteBucketWebsite", "DELETE /bucket?website", website.CONFIGURATION.delete
    ),
    *define_get_put_delete(
        "BucketEncryption",
        "encryption",
        "s3:%sEncryptionConfiguration",
        bucket_encryption.ENCRYPTION.get,
        bucket_encryption.put_encryption,
        bucket_encryption.ENCRYPTION.delete,
    ),
    *define_get_put_delete(
        "BucketReplication",
        "replication",
        "s3:%sReplicationConfiguration",
        bucket_configuration.REPLICATION.get,
        replication.put_replication,
        bucket_configuration.REPLICATION.delete,
        note="destinations are `arn:aws:s3:TARGET::BUCKET` with a configured remote target; "
        "requires `iam:PassRole`; accepts MinIO's `DeleteReplication`; `ReplicationTime` and `Metrics` return 501",
    ),
    *define_get_put_delete(
        "BucketLifecycleConfiguration",
        "lifecycle",
        "s3:%sLifecycleConfiguration",
        bucket_configuration.get_lifecycle,
        bucket_configuration.put_lifecycle,
        note="transitions use the storage classes in `HOLDFAST_STORAGE_CLASSES`",
    ),
    define_subresource(
        "DeleteBucketLifecycle",
        "DELETE /bucket?lifecycle",
        bucket_configuration.LIFECYCLE.delete,
        "s3:PutLifecycleConfiguration",
    ),
    define_subresource(
        "GetBucketInventoryConfiguration",
        "GET /bucket?inventory&id",
        inventory.get_inventory,
        "s3:GetInventoryConfiguration",
        optional="continuation-token",
    ),
    define_subresource(
        "PutBucketInventoryConfiguration",
        "PUT /bucket?inventory",
        inventory.put_inventory,
        "s3:PutInventoryConfiguration",
        optional="id",
        note="CSV only (`ORC` and `Parquet` return 501); the destination bucket must have the "
        "same owner and be writable by the caller",
    ),
    define_subresource(
        "ListBucketInventoryConfigurations",
        "GET /bucket?inventory",
        inventory.list_inventories,
        "s3:GetInventoryConfiguration",
        optional="continuation-token",
    ),
    define_subresource(
        "DeleteBucketInventoryConfiguration",
        "DELETE /bucket?inventory",
        inventory.delete_inventory,
        "s3:PutInventoryConfiguration",
        optional="id",
    ),
    *define_get_put_delete(
        "ObjectLockConfiguration",
        "object-lock",
        "s3:%sBucketObjectLockConfiguration",
        object_lock.get_lock_configuration,
        object_lock.put_lock_configuration,
    ),
)
