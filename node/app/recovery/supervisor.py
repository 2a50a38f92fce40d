"""Runs a recovery in its own process, and starts it again without any file or drive that hangs or crashes it.

A thread would not do, because RocksDB holds the GIL while it reads. A new attempt keeps the finished files.
"""

from __future__ import annotations

import contextlib
import fcntl
import mmap
import os
import select
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from node.app.recovery.messages import OWN_FOLDER, Failure, Progress, Request, Summary
from node.app.recovery.watch import WATCH_BYTES, read_watch
from node.base import file_lookup
from node.base.errors import ConfigError
from node.runtime.system.shared_memory import create_memory_file
from node.storage_engine import folder_files

MAX_HANGS_PER_DRIVE = 3
_POLL_S = 0.25
_EXIT_WAIT_S = 2.0  # a process that waits for a disk cannot be killed
_CRASHES = (-signal.SIGSEGV, -signal.SIGBUS, -signal.SIGABRT)
_decode_message = msgspec.json.Decoder(Progress | Failure | Summary).decode


def supervise_recovery(request: Request, timeout_s: float, show: Callable[[str], None]) -> Summary:
    """Raises ConfigError if the recovery cannot begin or finish."""
    skipped = _check_paths(request, timeout_s)
    with _lock_target(Path(request.target)):
        while True:
            request = msgspec.structs.replace(request, skipped=tuple(skipped))
            if isinstance(result := _run_attempt(request, timeout_s, show), Summary):
                result.warnings += [f"{path} did not respond, and was skipped" for path in skipped]
                return result
            drive = next(each for each in request.drives if Path(result).is_relative_to(each))
            hangs = 1 + sum(Path(path).is_relative_to(drive) for path in skipped)
            skipped.append(result if hangs < MAX_HANGS_PER_DRIVE else drive)
            show(f"{skipped[-1]} does not respond. Continuing without it.")


def _identify_ancestors(path: str) -> list[tuple[int, int] | None]:
    """Returns the inodes of a path and of its parents, which links and bind mounts cannot disguise."""
    real = Path(os.path.realpath(path))
    found = (each.stat() if os.path.exists(each) else None for each in (real, *real.parents))
    return [(each.st_dev, each.st_ino) if each else None for each in found]


def _check_paths(request: Request, timeout_s: float) -> list[str]:
    """Refuses a target that overlaps a drive. Returns the drives that do not respond."""
    target, errors = _identify_ancestors(request.target), []

    def check(drive: str) -> None:
        try:
            os.stat(f"{drive}/")
            inodes = _identify_ancestors(drive)
        except FileNotFoundError, NotADirectoryError:
            errors.append(f"{drive} is not a folder: give the folder of a mounted drive")
        except OSError:
            return  # the recovery reports it, and uses the other drives
        else:
            if inodes[0] in target or target[0] in inodes:
                errors.append(f"{request.target} overlaps the drive {drive}: choose another folder")

    threads = {d: threading.Thread(target=check, args=(d,), daemon=True) for d in request.drives}
    deadline = time.monotonic() + timeout_s
    for thread in threads.values():
        thread.start()
    for thread in threads.values():
        thread.join(max(deadline - time.monotonic(), 0))
    if errors:
        raise ConfigError("\n".join(sorted(errors)))
    real = Path(os.path.realpath(request.target))
    for folder in (real, *real.parents):
        if all(os.path.exists(folder / n) for n in (folder_files.FORMAT_NAME, folder_files.SHARDS)):
            raise ConfigError(f"{request.target} is in the drive {folder}: choose another folder")
    return [drive for drive, thread in threads.items() if thread.is_alive()]


@contextlib.contextmanager
def _lock_target(target: Path) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        try:
            target.mkdir(0o700, parents=True, exist_ok=True)
            (own := target / OWN_FOLDER).mkdir(0o700, exist_ok=True)
            if file_lookup.is_symlink(own) or any(
                file_lookup.is_symlink(each) for each in own.iterdir()
            ):
                raise ConfigError(f"{own} is or contains a symbolic link: choose another folder")
            fcntl.flock(stack.enter_context(open(own / "lock", "a")), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ConfigError(f"another recovery is writing to {target}") from None
        except OSError as error:
            raise ConfigError(f"cannot write to {target}: {error.strerror}") from error
        yield


def _run_attempt(request: Request, timeout_s: float, show: Callable[[str], None]) -> Summary | str:
    """Returns the summary, or the path that stopped the process."""
    with contextlib.ExitStack() as stack:
        shared = create_memory_file("holdfast-recover", WATCH_BYTES)
        stack.callback(os.close, shared)
        memory = stack.enter_context(mmap.mmap(shared, WATCH_BYTES))
        # In UTF-8 mode, the names of the files do not depend on the locale.
        command = (sys.executable, "-P", "-X", "utf8", "-m", "node.app.recovery.process")
        process = subprocess.Popen(
            (*command, str(shared), str(os.getpid())),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=(shared,),
            start_new_session=True,
            umask=0o077,
        )
        assert process.stdin is not None and process.stdout is not None
        output = stack.enter_context(process.stdout).fileno()
        stack.callback(_stop, process)
        with contextlib.suppress(BrokenPipeError), process.stdin:
            process.stdin.write(msgspec.json.encode(request))
        rest, last, since = b"", None, time.monotonic()
        poller = select.poll()  # `select.select` fails for descriptors above 1023
        poller.register(output, select.POLLIN)
        while True:
            if poller.poll(_POLL_S * 1000):
                if not (data := os.read(output, 65536)):
                    break
                *lines, rest = (rest + data).split(b"\n")
                for message in map(_decode_message, lines):
                    if isinstance(message, Summary):
                        return message
                    if isinstance(message, Failure):
                        raise ConfigError(message.text)
                    show(message.text)
            count, path = read_watch(memory)
            if (state := (count, _read_io_counters(process.pid))) != last or not path:
                last, since = state, time.monotonic()
            elif time.monotonic() - since > timeout_s:
                return path
        _stop(process)
        if process.returncode in _CRASHES and (path := read_watch(memory)[1]):
            return path
    raise ConfigError(
        f"the recovery's process ended with status {process.returncode}: repeat the command to continue"
    )


def _read_io_counters(pid: int) -> bytes:
    """They show progress within one long call, such as the opening of a large catalog."""
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/io").read_bytes()
    return b""


def _stop(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(_EXIT_WAIT_S)
