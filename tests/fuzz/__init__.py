"""Fuzz targets for the parsers of untrusted input. `make fuzz` runs them with atheris.

Each module in `targets` defines:

    check(data)   parses the bytes, and raises if the parser misbehaves
    SEEDS         valid inputs, from which the fuzzer starts
    FINDINGS      inputs that once failed, by name
    TOKENS        optional: byte strings that the fuzzer should insert

tests/unit/project/test_fuzz_targets.py runs the seeds and findings without atheris.
"""

import importlib
import pkgutil
from pathlib import Path

TARGETS = [each.name for each in pkgutil.iter_modules([str(Path(__file__).with_name("targets"))])]


def load_target(name):
    return importlib.import_module(f"{__name__}.targets.{name}")
