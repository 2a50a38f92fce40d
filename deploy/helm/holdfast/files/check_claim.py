"""Keeps the pod from starting an empty store if MinIO's data is in another folder of the claim."""

import glob
import os
import sys

claim, sub_path = sys.argv[1:]
MINIO = ".minio.sys"
STORES = (MINIO, ".holdfast", "format.json")

if not any(os.path.exists(os.path.join(claim, sub_path, name)) for name in STORES):
    for depth in range(4):
        for found in glob.iglob("*/" * depth + MINIO, root_dir=claim):
            sys.exit(
                f"MinIO's data is not where single.subPath points, so the store would be empty. Set "
                f'single.subPath to "{os.path.dirname(found)}", or single.ignoreMinio to true'
            )
