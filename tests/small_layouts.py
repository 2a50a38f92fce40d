"""The layouts of small installations, which the simulation and the crash points test beside four nodes."""

from __future__ import annotations

from dataclasses import dataclass

from erasure.geometry import default_parity


@dataclass(frozen=True, slots=True)
class Layout:
    """One erasure set of `nodes` with `drives` each, at the default parity."""

    nodes: int
    drives: int

    def __str__(self) -> str:
        return f"{self.nodes}x{self.drives}"

    @classmethod
    def parse(cls, text: str) -> Layout:
        nodes, drives = map(int, text.split("x"))
        return cls(nodes, drives)

    @property
    def parity(self) -> int:
        return default_parity(self.nodes, self.drives)

    @property
    def places(self) -> list[tuple[int, int]]:
        """The node number and drive index of every slot."""
        return [(n, d) for n in range(1, self.nodes + 1) for d in range(self.drives)]


# 1+0, 1+1, 2+1 and 2+2 on one node; 1+1 and 2+2 on two nodes; 2+1 and 3+3 on three.
SMALL_LAYOUTS = [Layout(1, d) for d in (1, 2, 3, 4)] + [
    Layout(n, d) for n in (2, 3) for d in (1, 2)
]
