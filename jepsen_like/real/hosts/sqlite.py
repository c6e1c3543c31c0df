"""A new SQLite file, for a cluster whose nodes keep their log there."""

from pathlib import Path

from .store import Site, StoreHost


class SqliteHost(StoreHost):
    """The file is in the workspace, or on the disk of the file `beside`. That one may be an application's, and is never opened."""

    direct = True

    def __init__(self, beside: Path | None = None) -> None:
        super().__init__("sqlite")
        self._beside = beside

    async def open(self, site: Site) -> None:
        workspace = site.workspace
        folder = workspace.path if self._beside is None else workspace.annex(self._beside.parent)
        self._path = folder / "quorate.db"
        self.where = f"the temporary file {self._path}"

    def address(self, node: str) -> str:
        return f"sqlite://{self._path}"
