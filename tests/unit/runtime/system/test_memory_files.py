"""Tests anonymous memory files on a Python without `os.memfd_create`, such as conda-forge's."""

import errno
import os
from pathlib import Path

import pytest

from node.runtime.drive_client import DriveProcess, DriveProcessOptions
from node.runtime.network.tls import temporary_pem_file
from node.runtime.system.arena import PAGE_BYTES, Arena
from node.runtime.system.shared_memory import SharedMemory, create_memory_file


@pytest.fixture(autouse=True)
def python_without_memfd(monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.delattr(os, "MFD_CLOEXEC", raising=False)


def test_shared_memory_is_zeroed_and_not_inherited():
    memory = SharedMemory.create("test", 100)
    assert memory.data[:] == bytes(100)
    assert not os.get_inheritable(memory.descriptor)


def test_arena_and_drive_client_can_be_created(tmp_path):
    arena = Arena(PAGE_BYTES)
    assert os.fstat(arena.descriptor).st_size == 2 * PAGE_BYTES  # with its reserve
    assert not DriveProcess(str(tmp_path), arena, DriveProcessOptions()).is_running
    arena.close()


def test_pem_data_is_readable_by_path():
    with temporary_pem_file(b"certificate") as path:
        assert Path(path).read_bytes() == b"certificate"


def test_failure_raises_the_system_error():
    with pytest.raises(OSError) as raised:
        create_memory_file("too long" * 100)
    assert raised.value.errno == errno.EINVAL
