"""Generates the manual's reference pages (`make docs`) and builds its site (`make site`)."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
