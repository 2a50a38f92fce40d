"""MinIO's default credentials, and the names that a takeover uses in its folders (node.migration.minio_drives)."""

MINIO_DEFAULT = "minioadmin"  # the root user and its password
MINIO_SYSTEM = ".minio.sys"
BESIDE_MINIO = (
    ".holdfast"  # Holdfast's drive; MinIO ignores it, because no bucket can have this name
)
TAKEOVER_NAME = "minio_takeover"  # the state of the takeover, in that drive
