"""What an owner can touch. tests.cluster.life_cycle.workshop and tests.sim.workshop implement it."""

from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple, Protocol

from tests.cluster.dev_cluster import CommandResult

LIFECYCLE_DAY_S = 60  # lifecycle rules are then checked every three seconds


class Bay(NamedTuple):
    """A mount point."""

    node: int
    path: str


class Disk(Protocol):
    """A disk, in a bay or on the shelf."""

    failed: bool

    def read_files(self) -> Iterator[tuple[str, bytes]]:
        """Yields the relative path and bytes of each file. A catalog is one file with the values of its rows."""

    def export(self, folder: Path) -> None:
        """Copies the contents to a new, real folder."""

    def delete_folder(self, name: str) -> None: ...

    def fail(self) -> None: ...

    def use_up_inodes(self) -> None: ...

    def free_inodes(self) -> None: ...


class Workshop(Protocol):
    """The machines of one installation. All calls block."""

    has_real_folders: bool  # the checks before a start, and offline commands, need them
    nodes: range
    listed: list[Bay]  # on the command lines of the next start
    mounted: dict[Bay, Disk]
    clock_offset_s: int  # of the owner, and of the nodes from their next start

    def buy_disk(self, copy_of: Disk | None = None) -> Disk: ...

    def add_bay(self, node: int) -> Bay: ...

    def name_bay(self, bay: Bay) -> str:
        """Returns the name that commands take."""

    def mount(self, bay: Bay, disk: Disk | None) -> None:
        """Replaces whatever is in the bay."""

    def switch_on(self, nodes) -> None:
        """Returns when each node responds or has refused to start."""

    def switch_off(self, nodes, *, cuts_power: bool = False) -> None: ...

    def crash_after(self, seconds: float) -> AbstractContextManager[None]:
        """Ends all nodes that long after the block begins, and waits for that. `switch_off` must follow."""

    def read_refusal(self) -> str:
        """Returns the messages of the nodes that refused to start."""

    def holdfast(self, *words: str) -> CommandResult: ...

    def send(self, method, path, query=(), headers=None, body=b""):
        """Sends an S3 request to the node that commands use. Status 0 means that there was no response."""

    def now(self) -> float:
        """Returns the true time."""

    def sleep(self, seconds: float) -> None: ...
