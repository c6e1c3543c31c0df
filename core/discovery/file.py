"""Peers from a file that several nodes share, or that another program writes."""

import asyncio
import logging
from pathlib import Path

from quorate.core.errors import ConfigError
from quorate.core.values.address import parse_seed
from quorate.core.values.saved_text import read_saved, settings

from .discovery import Discovery

log = logging.getLogger("quorate.links")

LIMIT_BYTES = 2**20


class SharedFile(Discovery):
    """A text file with peers, on lines or separated by commas. Text after `#` is ignored. The file is read for each query.

    While the file does not exist, there are no peers. That is logged once, and so is the first invalid line.
    """

    def __init__(self, path: str | Path) -> None:
        self._path = Path(path)
        self._told = ""

    async def peers(self) -> set[str]:
        peers, problem = await asyncio.to_thread(self._read)
        if problem not in ("", self._told):
            log.warning("%s", problem)
        self._told = problem
        return peers

    def _read(self) -> tuple[set[str], str]:
        """Return the peers, and the first problem. Invalid peers are included, so that the node's status shows them."""
        what = f"the discovery file {self._path}"
        try:
            text = read_saved(self._path, what, LIMIT_BYTES)
        except FileNotFoundError:
            return set(), f"{self._path} does not exist yet, so no node is found by it"
        peers: set[str] = set()
        problem = ""
        for number, line in enumerate(text.split("\n"), 1):
            for peer in settings(line.partition("#")[0]):
                peers.add(peer)
                try:
                    parse_seed(peer)
                except ConfigError as error:
                    problem = problem or f"{what} has an invalid peer in line {number}: {error}"
        return peers, problem
