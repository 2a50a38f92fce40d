"""Writes the recovered files. A file gets its name only when it is verified and synced, and never replaces another.

Folders are opened one by one without following links, so no path leads out of the target. Methods raise OSError.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import stat
import time
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from pathlib import Path

from node.app.recovery.file_names import is_plain_path, list_paths, make_unique_path
from node.app.recovery.ledger import Finished, Ledger
from node.app.recovery.messages import OWN_FOLDER, Entry, Unrecoverable
from node.base.limits import MIB

BATCH_FILES, BATCH_BYTES, BATCH_S = 4096, 512 * MIB, 10.0  # between two syncs
_MAX_SINGLE_SYNCS = 16  # more files share one sync of the file system
_FOLDER = os.O_RDONLY | os.O_DIRECTORY
# With these errors, a file system refuses a name. Another name may work.
_BAD_NAME = frozenset(
    {errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.EINVAL, errno.EILSEQ, errno.ENOENT}
    | {errno.EEXIST, errno.EMLINK, errno.EXDEV, errno.EACCES, errno.EPERM}
)


class Target:
    """Passes each entry to `done` once its file has a name."""

    def __init__(self, root: Path, scratch: Path, done: Callable[[Entry], None]) -> None:
        self._ledger = Ledger(root / OWN_FOLDER)
        self._root, self._scratch = os.open(root, _FOLDER), os.open(scratch, _FOLDER)
        self._open_path, self._open_folder = "", os.dup(self._root)
        self._done = done
        self._numbers = count()
        self._batch: list[tuple[str, Entry, Finished]] = []
        self._batch_bytes, self._batch_ends = 0, time.monotonic() + BATCH_S

    def close(self) -> None:
        for descriptor in (self._root, self._scratch, self._open_folder):
            os.close(descriptor)
        self._ledger.close()

    def make_folder(self, path: str) -> bool:
        """Returns False if the name cannot be used."""
        try:
            return is_plain_path(path) and self._enter(path) >= 0
        except OSError as error:
            if error.errno not in _BAD_NAME:
                raise
            return False

    def find_finished(self, entry: Entry, content_id: str) -> str:
        """Returns the path at which an earlier run wrote this content, if the file is unchanged, or ""."""
        for path in () if self._ledger.was_empty else list_paths(entry, content_id):
            if (file := self._find_own_file(path)) and file.content_id == content_id:
                return path
        return ""

    def write(self, entry: Entry, content_id: str, mtime_ns: int, chunks: Iterable[bytes]) -> None:
        name = str(next(self._numbers))
        file = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=self._scratch)
        try:
            size = 0
            for chunk in chunks:
                rest = memoryview(chunk)
                while rest:
                    rest = rest[os.write(file, rest) :]
                if len(chunk) >= MIB:  # starts the disk, which then works beside the decoding
                    os.posix_fadvise(file, size, len(chunk), os.POSIX_FADV_DONTNEED)
                size += len(chunk)
            with contextlib.suppress(OSError):  # some network shares keep their own times
                os.utime(file, ns=(mtime_ns, mtime_ns))
            finished = Finished(content_id, entry.cluster_id, size, os.fstat(file).st_mtime_ns)
        except (OSError, Unrecoverable) as error:
            os.unlink(name, dir_fd=self._scratch)
            if isinstance(error, OSError) and error.errno == errno.EFBIG:
                raise Unrecoverable("it is too large for the target's file system") from error
            raise
        finally:
            os.close(file)
        self._batch.append((name, entry, finished))
        self._batch_bytes += size
        is_full = len(self._batch) >= BATCH_FILES or self._batch_bytes >= BATCH_BYTES
        if is_full or time.monotonic() >= self._batch_ends:
            self.finish_batch()

    def finish_batch(self) -> None:
        # A failed sync must not be repeated, because the second one would succeed without the data.
        batch, self._batch, self._batch_bytes = self._batch, [], 0
        if len(batch) > _MAX_SINGLE_SYNCS:
            self.sync()
        else:
            for name, _, _ in batch:
                with open(name, "rb", opener=partial(os.open, dir_fd=self._scratch)) as staged:
                    os.fsync(staged)
        for name, entry, file in batch:
            for path in list_paths(entry, file.content_id):
                if self._place(name, path, file):
                    break
            else:
                raise OSError(errno.EEXIST, f"{path} is in the way")
            entry.path = path
            self._done(entry)
        self._ledger.commit()
        self._batch_ends = time.monotonic() + BATCH_S

    def sync(self) -> None:
        if ctypes.CDLL(None, use_errno=True).syncfs(self._root):
            raise OSError(number := ctypes.get_errno(), os.strerror(number))

    def _place(self, staged: str, path: str, file: Finished) -> bool:
        """Moves a file from the scratch folder to `path`. Returns False if that is taken or invalid."""
        parent, _, name = path.rpartition("/")
        try:
            there = self._stat(path)
            # Where case is ignored, the file of another key may have the same data.
            may_be_own = there and (there.st_mtime_ns == file.mtime_ns or file.content_id in path)
            if there and may_be_own and self._is_same_data(staged, path, there):
                # An earlier run ended before it could record the file.
                file = file._replace(mtime_ns=there.st_mtime_ns)
                os.unlink(staged, dir_fd=self._scratch)
            elif there and not self._move_earlier_content(path, file):
                return False
            else:
                os.rename(staged, name, src_dir_fd=self._scratch, dst_dir_fd=self._enter(parent))
        except OSError as error:
            if error.errno not in _BAD_NAME:
                raise
            return False
        self._ledger.add(path, file)
        return True

    def _move_earlier_content(self, path: str, new: Finished) -> bool:
        """Frees the name if a run with other drives chose another content for the same key."""
        old = None if path.startswith(f"{OWN_FOLDER}/") else self._find_own_file(path)
        if old is None or old.cluster_id != new.cluster_id:
            return False
        for number in count():
            aside = make_unique_path(f"{path}~{number}" if number else path, old.content_id)
            if not self._stat(aside):
                break
        # `_stat` has just checked the folders of both paths for links.
        os.rename(path, aside, src_dir_fd=self._root, dst_dir_fd=self._root)
        return True

    def _is_same_data(self, staged: str, path: str, there: os.stat_result) -> bool:
        if not stat.S_ISREG(there.st_mode):
            return False
        with (
            open(staged, "rb", opener=partial(os.open, dir_fd=self._scratch)) as new,
            open(path, "rb", opener=partial(os.open, dir_fd=self._root)) as old,
        ):
            while (data := new.read(MIB)) == old.read(MIB):
                if not data:
                    return True
        return False

    def _find_own_file(self, path: str) -> Finished | None:
        if (file := self._ledger.find(path)) is not None:
            with contextlib.suppress(OSError):
                there = self._stat(path)
                if there and (there.st_size, there.st_mtime_ns) == (file.size, file.mtime_ns):
                    return file
        return None

    def _stat(self, path: str) -> os.stat_result | None:
        parent, _, name = path.rpartition("/")
        folder = self._enter(parent)
        try:
            return os.lstat(name, dir_fd=folder)
        except FileNotFoundError:
            return None

    def _enter(self, path: str) -> int:
        """Creates and opens a folder. The descriptor is valid until the next call."""
        if path != self._open_path:
            folder = os.dup(self._root)
            for name in path.split("/"):
                parent = folder
                try:
                    with contextlib.suppress(FileExistsError):
                        os.mkdir(name, 0o700, dir_fd=parent)
                    folder = os.open(name, _FOLDER | os.O_NOFOLLOW, dir_fd=parent)
                finally:
                    os.close(parent)
            os.close(self._open_folder)
            self._open_path, self._open_folder = path, folder
        return self._open_folder
