"""The names that the takeover of MinIO's drives uses in their folders (node.migration.minio_drives)."""

MINIO_SYSTEM = ".minio.sys"
BESIDE_MINIO = (
    ".holdfast"  # Holdfast's drive; MinIO ignores it, because no bucket can have this name
)
TAKEOVER_NAME = "minio_takeover"  # the state of the takeover, in that drive
