"""Operation table entries that get, put and delete a bucket's settings, such as its policy or lifecycle rules."""

from __future__ import annotations

from node.s3.handlers import (
    acl,
    configuration,
    inventory,
    object_lock,
    policy,
    replication,
    website,
)
from node.s3.operations.entry_builders import ACL_NOTE, configuration_entries, subresource_entry
from node.s3.types import Operation

BUCKET_SUBRESOURCES: tuple[Operation, ...] = (
    *configuration_entries(
        "BucketTagging", "tagging", "s3:%sBucketTagging", *configuration.TAGGING.handlers
    ),
    subresource_entry("GetBucketPolicy", "GET /bucket?policy", policy.get),
    subresource_entry("PutBucketPolicy", "PUT /bucket?policy", policy.put),
    subresource_entry("DeleteBucketPolicy", "DELETE /bucket?policy", policy.delete),
    subresource_entry("GetBucketPolicyStatus", "GET /bucket?policyStatus", policy.status),
    *configuration_entries(
        "PublicAccessBlock",
        "publicAccessBlock",
        "s3:%sBucketPublicAccessBlock",
        *configuration.PUBLIC_ACCESS_BLOCK.handlers,
    ),
    *configuration_entries(
        "BucketOwnershipControls",
        "ownershipControls",
        "s3:%sBucketOwnershipControls",
        *configuration.OWNERSHIP.handlers,
        note="the default is `BucketOwnerEnforced`; until a value is set, writes may also specify "
        "the ACL `private`",
    ),
    subresource_entry("GetBucketAcl", "GET /bucket?acl", acl.get_bucket),
    subresource_entry("PutBucketAcl", "PUT /bucket?acl", acl.put_bucket, note=ACL_NOTE),
    *configuration_entries("BucketCors", "cors", "s3:%sBucketCORS", *configuration.CORS.handlers),
    *configuration_entries(
        "BucketRequestPayment",
        "requestPayment",
        "s3:%sBucketRequestPayment",
        configuration.REQUEST_PAYMENT.get,
        configuration.put_request_payment,
        note="owner's account only. With `Requester`, other accounts must send "
        "`x-amz-request-payer`. There is no billing; the access logs record each requester's usage",
    ),
    *configuration_entries(
        "BucketLogging",
        "logging",
        "s3:%sBucketLogging",
        configuration.LOGGING.get,
        configuration.put_logging,
        note="the target bucket must have the same owner and be writable by the caller; `TargetGrants` returns 501",
    ),
    *configuration_entries(
        "BucketAccelerateConfiguration",
        "accelerate",
        "s3:%sAccelerateConfiguration",
        configuration.ACCELERATE.get,
        configuration.ACCELERATE.put,
        note="always suspended; `Enabled` returns 501",
    ),
    *configuration_entries(
        "BucketNotificationConfiguration",
        "notification",
        "s3:%sBucketNotification",
        configuration.NOTIFICATION.get,
        configuration.put_notification,
        note="destinations are the configured webhooks; events report created and removed objects",
    ),
    subresource_entry("GetBucketWebsite", "GET /bucket?website", website.CONFIGURATION.get),
    subresource_entry(
        "PutBucketWebsite",
        "PUT /bucket?website",
        website.put,
        note="requires `HOLDFAST_WEBSITE_DOMAIN`; pages are served at `BUCKET.<website domain>`",
    ),
    subresource_entry(
        "DeleteBucketWebsite", "DELETE /bucket?website", website.CONFIGURATION.delete
    ),
    *configuration_entries(
        "BucketEncryption",
        "encryption",
        "s3:%sEncryptionConfiguration",
        *configuration.ENCRYPTION.handlers,
    ),
    *configuration_entries(
        "BucketReplication",
        "replication",
        "s3:%sReplicationConfiguration",
        configuration.REPLICATION.get,
        replication.put,
        configuration.REPLICATION.delete,
        note="destinations are `arn:aws:s3:TARGET::BUCKET` with a configured remote target; "
        "requires `iam:PassRole`; `ReplicaModifications`, `ReplicationTime` and `Metrics` return 501",
    ),
    *configuration_entries(
        "BucketLifecycleConfiguration",
        "lifecycle",
        "s3:%sLifecycleConfiguration",
        configuration.get_lifecycle,
        configuration.put_lifecycle,
        note="transitions use the storage classes in `HOLDFAST_STORAGE_CLASSES`",
    ),
    subresource_entry(
        "DeleteBucketLifecycle",
        "DELETE /bucket?lifecycle",
        configuration.LIFECYCLE.delete,
        "s3:PutLifecycleConfiguration",
    ),
    subresource_entry(
        "GetBucketInventoryConfiguration",
        "GET /bucket?inventory&id",
        inventory.get,
        "s3:GetInventoryConfiguration",
        optional="continuation-token",
    ),
    subresource_entry(
        "PutBucketInventoryConfiguration",
        "PUT /bucket?inventory",
        inventory.put,
        "s3:PutInventoryConfiguration",
        optional="id",
        note="CSV only (`ORC` and `Parquet` return 501); the destination bucket must have the "
        "same owner and be writable by the caller",
    ),
    subresource_entry(
        "ListBucketInventoryConfigurations",
        "GET /bucket?inventory",
        inventory.list_all,
        "s3:GetInventoryConfiguration",
        optional="continuation-token",
    ),
    subresource_entry(
        "DeleteBucketInventoryConfiguration",
        "DELETE /bucket?inventory",
        inventory.delete,
        "s3:PutInventoryConfiguration",
        optional="id",
    ),
    *configuration_entries(
        "ObjectLockConfiguration",
        "object-lock",
        "s3:%sBucketObjectLockConfiguration",
        object_lock.get_configuration,
        object_lock.put_configuration,
    ),
)
