"""Adds the Python that a package includes, and its libraries, to the package's SBOM and licence texts.

python scripts/credit_python.py PYTHON_FOLDER SHARE_FOLDER
"""

import json
import shutil
import sys
from pathlib import Path


def credit(python: Path, share: Path) -> None:
    file = share / "sbom.cdx.json"
    sbom = json.loads(file.read_text())
    for record in sorted(python.glob("conda-meta/*.json")):
        package = json.loads(record.read_text())
        name, version = package["name"], package["version"]
        purl = f"pkg:conda/{name}@{version}?build={package['build']}&channel=conda-forge"
        sbom["components"].append(
            {
                "type": "library",
                "bom-ref": purl,
                "name": name,
                "version": version,
                "purl": purl,
                "licenses": [{"license": {"name": package["license"]}}],
            }
        )
        licences = Path(package["extracted_package_dir"], "info/licenses")
        if licences.is_dir():
            shutil.copytree(licences, share / "licenses" / name)
    file.write_text(json.dumps(sbom, indent=2) + "\n")


if __name__ == "__main__":
    credit(*map(Path, sys.argv[1:]))
