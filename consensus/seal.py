"""A sealed store refuses nodes, because its cluster continues on a copy. Commands can still read it.

A seal is a text that says why. Each engine writes it so that versions which know no seals refuse the store too: see
`storage/datadir.py`, `engines/sql/rows.py`, and `ORIGIN` in `engines/etcd/connection.py`.
"""

from .errors import StoreStopped


class Sealed(StoreStopped):
    """The store in a database or in etcd has a seal."""

    def __init__(self, seal: str) -> None:
        super().__init__(refusal("this store", seal))
        self.seal = seal


def refusal(where: str, seal: str) -> str:
    """The message for a node that finds a seal."""
    return (
        f"{where} refuses nodes, because {seal}. Start this node on the new store. To continue here, without what was "
        "written there, stop the new store's nodes and run `quorate store release` on this one. If the copy is a separate cluster "
        "with its own states, its nodes may keep running"
    )
