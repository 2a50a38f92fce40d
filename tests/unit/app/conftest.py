import pytest

from node.runtime.system import file_systems


@pytest.fixture(autouse=True)
def temporary_folders_are_disks(monkeypatch):
    """Many systems keep /tmp in memory, which would add a warning to every start."""
    monkeypatch.setattr(file_systems, "MEMORY_KINDS", file_systems.MEMORY_KINDS - {"tmpfs"})
