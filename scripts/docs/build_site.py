"""Builds the manual into a static site with Zensical. Fails on a broken link or anchor.

The site keeps the repository's layout, so that the same relative links work in both.
"""

import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
import venv
from pathlib import Path
from typing import Any

import tomli_w

from scripts.docs import ROOT

TOP_LEVEL_FILES = ("README.md", "CHANGELOG.md", "CONTRIBUTING.md", "LICENSE", "alerts.yml")
_SECTIONS = {
    "start": "Start",
    "deploy": "Deploy",
    "operate": "Operate",
    "buckets": "Use buckets",
    "minio": "Move from MinIO",
    "reference": "Reference",
    "design": "Design",
    "decisions": "Decisions",
}
_HERE = Path(__file__).parent
_ENVIRONMENT = ROOT / "var/site-generator"
_TIMEOUT_S = 600


def build_site(checkout: Path, output: Path) -> None:
    """Replaces `output` with the site. Raises CalledProcessError if the generator reports a problem."""
    config = tomllib.loads((_HERE / "zensical.toml").read_text())
    config["project"] |= {"docs_dir": "source", "site_dir": "site", "nav": _build_menu(checkout)}
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder, "source")
        shutil.copytree(checkout / "docs", source / "docs")
        for file in (*(checkout / name for name in TOP_LEVEL_FILES), _HERE / "site.css"):
            shutil.copy(file, source)
        # A search for an alert should find its runbook, and not the page that forwards to it.
        forwards = source / "docs/OPERATIONS.md"
        forwards.write_text("---\nsearch: {exclude: true}\n---\n" + forwards.read_text())
        Path(folder, "zensical.toml").write_text(tomli_w.dumps(config))
        command = (_install_generator(), "-m", "zensical", "build", "--strict")
        subprocess.run(command, cwd=folder, check=True, timeout=_TIMEOUT_S)
        shutil.rmtree(output, ignore_errors=True)
        shutil.move(Path(folder, "site"), output)


def _build_menu(checkout: Path) -> list[Any]:
    """Returns a section for each folder, with its pages in the order of the manual's index."""
    linked = re.findall(r"\]\((\w[^):#]*\.md)\)", (checkout / "docs/README.md").read_text("utf-8"))
    linked += sorted(f"decisions/{path.name}" for path in checkout.glob("docs/decisions/*.md"))
    sections: dict[str, list[str]] = {title: [] for title in _SECTIONS.values()}
    for page in dict.fromkeys(linked):
        folder = "operate" if page == "ALERTS.md" else page.partition("/")[0]
        sections[_SECTIONS[folder]].append(f"docs/{page}")
    return [
        {"Overview": "README.md"},
        {"Index": "docs/README.md"},
        *({title: pages} for title, pages in sections.items()),
        "CHANGELOG.md",
        "CONTRIBUTING.md",
    ]


def _install_generator() -> Path:
    """Returns the Python of the generator's own environment, which `make setup` need not wait for."""
    python, stamp = _ENVIRONMENT / "bin/python", _ENVIRONMENT / ".installed-for"
    requirements = _HERE / "requirements.txt"
    wanted = requirements.read_text() + sys.version
    if not (python.exists() and stamp.exists() and stamp.read_text() == wanted):
        venv.create(_ENVIRONMENT, clear=True, symlinks=True)
        pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", python)
        command = (*pip, "install", "--quiet", "--no-compile", "--requirement", requirements)
        subprocess.run(command, check=True, timeout=_TIMEOUT_S)
        stamp.write_text(wanted)
    return python


if __name__ == "__main__":
    try:
        build_site(ROOT, ROOT / "var/site")
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)  # the program has printed the reason
    print("To read the site: python3 -m http.server --bind 127.0.0.1 --directory var/site")
