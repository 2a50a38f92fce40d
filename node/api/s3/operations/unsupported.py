"""The S3 operations that Holdfast does not implement. Each returns 501 NotImplemented with its name.

They are listed so that a request for one never falls through to a plain GET, PUT or DELETE.
"""

from __future__ import annotations

BUCKET_OPERATIONS = """
CreateBucketMetadataConfiguration POST metadataConfiguration
CreateBucketMetadataTableConfiguration POST metadataTable
CreateSession GET session
DeleteBucketAnalyticsConfiguration DELETE analytics
DeleteBucketIntelligentTieringConfiguration DELETE intelligent-tiering
DeleteBucketMetadataConfiguration DELETE metadataConfiguration
DeleteBucketMetadataTableConfiguration DELETE metadataTable
DeleteBucketMetricsConfiguration DELETE metrics
GetBucketAbac GET abac
GetBucketAnalyticsConfiguration GET analytics id
GetBucketDefaultStorageClass GET default-storage-class
GetBucketIntelligentTieringConfiguration GET intelligent-tiering id
GetBucketMetadataConfiguration GET metadataConfiguration
GetBucketMetadataTableConfiguration GET metadataTable
GetBucketMetricsConfiguration GET metrics id
ListBucketAnalyticsConfigurations GET analytics
ListBucketIntelligentTieringConfigurations GET intelligent-tiering
ListBucketMetricsConfigurations GET metrics
PutBucketAbac PUT abac
PutBucketAnalyticsConfiguration PUT analytics
PutBucketDefaultStorageClass PUT default-storage-class
PutBucketIntelligentTieringConfiguration PUT intelligent-tiering
PutBucketMetricsConfiguration PUT metrics
UpdateBucketMetadataAnnotationTableConfiguration PUT metadataAnnotationTable
UpdateBucketMetadataInventoryTableConfiguration PUT metadataInventoryTable
UpdateBucketMetadataJournalTableConfiguration PUT metadataJournalTable
"""

OBJECT_OPERATIONS = """
DeleteObjectAnnotation DELETE annotation
GetObjectAnnotation GET annotation annotationName
GetObjectTorrent GET torrent
GetPart GET part uploadId partNumber
ListObjectAnnotations GET annotation
PutObjectAnnotation PUT annotation
RenameObject PUT renameObject
SelectObjectContent POST select
UpdateObjectEncryption PUT encryption
"""

# Subresources of other servers. A request for one is refused, because an object or a listing would be the wrong
# response. Nodes recognize another Holdfast behind a proxy by its refusal of `holdfast`
# (node.services.remote_s3.client). The values are error messages; "" stands for the general one.
_REPLICATION = "MinIO's replication API is not implemented. Use `holdfast replication %s` instead."
FOREIGN_SUBRESOURCES = {
    "holdfast": "",
    "lambdaArn": "MinIO's Object Lambda (the query parameter lambdaArn) is not implemented.",
    "replication-check": _REPLICATION % "status",
    "replication-metrics": _REPLICATION % "status",
    "replication-reset": _REPLICATION % "resync",
    "replication-reset-cancel": _REPLICATION % "resync",
    "replication-reset-status": _REPLICATION % "status",
}

# Query parameters of these operations that do not affect routing.
OPTIONAL_KEYS = frozenset(
    {
        "id",
        "continuation-token",
        "select-type",
        "versionId",
        "annotationName",
        "prefix",
    }
)
