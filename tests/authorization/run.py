"""Runs one seed: compares the node with the reference, and then checks one property."""

from tests.authorization import properties, restores
from tests.authorization.comparison import Comparison
from tests.authorization.server import run_server

PROPERTIES = (
    properties.other_principals,
    properties.split_and_reorder,
    properties.added_deny,
    properties.restart,
    properties.recreate,
    restores.config_file,
    restores.minio_archives,
    restores.identity_copy,
    restores.backup_file,
)
SEEDS = range(len(PROPERTIES))  # one for each property


def property_of(seed):
    return PROPERTIES[seed % len(PROPERTIES)]


def check_seed(seed):
    """Returns the number of decisions by operation and rule, or raises WrongDecision."""
    try:
        with run_server() as server:
            comparison = Comparison(seed, server)
            comparison.start()
            property_of(seed)(comparison)
    except Exception as error:
        error.add_note(f"repeat with: python -m tests.authorization --seed {seed}")
        raise
    return comparison.counts
