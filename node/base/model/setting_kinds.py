"""The kinds of bucket settings, and how S3 addresses each one.

Migrations, archives and `holdfast config` each list the kinds that they handle, in the order that is safe for them.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class SettingKind:
    """A kind of bucket configuration, such as lifecycle rules or CORS.

    `name` is what an operator passes to accept its loss. `query` is its S3 subresource, `root` the root element of its
    document, and `sign` the path of an element that only a document with content has. `operation` applies it here; it
    is empty if the setting refers to resources that exist only at the other server.
    """

    name: str
    title: str
    query: str
    operation: str
    root: str
    sign: str


VERSIONING = SettingKind(
    "versioning",
    "versioning",
    "versioning",
    "PutBucketVersioning",
    "VersioningConfiguration",
    "Status",
)
OBJECT_LOCK = SettingKind(
    "object-lock",
    "object lock",
    "object-lock",
    "PutObjectLockConfiguration",
    "ObjectLockConfiguration",
    "ObjectLockEnabled",
)
PUBLIC_ACCESS_BLOCK = SettingKind(
    "public-access-block",
    "public access block",
    "publicAccessBlock",
    "PutPublicAccessBlock",
    "PublicAccessBlockConfiguration",
    "*",
)
OWNERSHIP = SettingKind(
    "ownership-controls",
    "ownership controls",
    "ownershipControls",
    "PutBucketOwnershipControls",
    "OwnershipControls",
    "Rule/ObjectOwnership",
)
LIFECYCLE = SettingKind(
    "lifecycle",
    "lifecycle",
    "lifecycle",
    "PutBucketLifecycleConfiguration",
    "LifecycleConfiguration",
    "Rule",
)
CORS = SettingKind("cors", "CORS", "cors", "PutBucketCors", "CORSConfiguration", "CORSRule")
TAGS = SettingKind("tags", "tags", "tagging", "PutBucketTagging", "Tagging", "TagSet/Tag")
ENCRYPTION = SettingKind(
    "encryption",
    "default encryption",
    "encryption",
    "PutBucketEncryption",
    "ServerSideEncryptionConfiguration",
    "Rule/*/*",
)
NOTIFICATIONS = SettingKind(
    "notifications",
    "notifications",
    "notification",
    "PutBucketNotificationConfiguration",
    "NotificationConfiguration",
    "*",
)
WEBSITE = SettingKind(
    "website", "website", "website", "PutBucketWebsite", "WebsiteConfiguration", "*"
)
PAYMENT = SettingKind(
    "requester-pays",
    "Requester Pays",
    "requestPayment",
    "PutBucketRequestPayment",
    "RequestPaymentConfiguration",
    "Payer[.='Requester']",
)
POLICY = SettingKind("policy", "policy", "policy", "PutBucketPolicy", "", "")
REPLICATION = SettingKind(
    "replication", "replication", "replication", "", "ReplicationConfiguration", "Rule"
)
ACCESS_LOG = SettingKind(
    "access-log", "access log", "logging", "", "BucketLoggingStatus", "LoggingEnabled"
)
INVENTORY = SettingKind(
    "inventory",
    "inventories",
    "inventory",
    "",
    "ListInventoryConfigurationsResult",
    "InventoryConfiguration",
)
ACL = SettingKind(
    "acl", "access control list", "acl", "", "AccessControlPolicy", "AccessControlList/Grant"
)
