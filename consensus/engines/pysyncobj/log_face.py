"""The journal of a replica, as PySyncObj sees its log.

The library removes all entries after the previous one of a message, and then adds those of the message. If an old message
arrives late, that removes acknowledged entries. Here, only an entry that differs replaces what is there, as in the Raft
paper (figure 2, AppendEntries, rule 3).
"""

from collections.abc import Callable, Sequence

from quorate.consensus.raft import EntryBatch, NodeId, RaftConfig, TermRun
from quorate.consensus.raft.journal import Journal

from .library import Entry


class JournalFace:
    """Implements `LogFace`. `entered(term, vote)` and `committed(index)` report what the library has decided.

    The library gets as many entries at once as fit into a message, and at least one.
    """

    def __init__(
        self,
        journal: Journal,
        config: RaftConfig,
        entered: Callable[[int, NodeId | None], object],
        committed: Callable[[int], object],
    ) -> None:
        self._journal = journal
        self._config = config
        self.setCurrentTerm = entered
        self.setRaftCommitIndex = committed

    def __len__(self) -> int:
        return self._journal.log.last_index - self._journal.log.base_index + 1

    def __getitem__(self, at: int | slice) -> Entry | Sequence[Entry]:
        log = self._journal.log
        if isinstance(at, slice):
            start, stop, _ = at.indices(len(self))
            return self._entries(start, stop)
        index = log.base_index + at if at >= 0 else log.last_index + 1 + at
        return self._entries(index - log.base_index, index - log.base_index + 1)[0]

    def _entries(self, start: int, stop: int) -> list[Entry]:
        """The entries at these positions. The data of the one at position 0 is gone, and nobody needs it."""
        if start >= stop:
            return []
        log = self._journal.log
        base = [(b"", log.base_index, log.base_term)] if start == 0 else []
        first = max(start, 1)
        count = min(stop - first, self._config.max_batch_entries)
        batch = log.batch_within(log.base_index + first, count, self._config.max_batch_bytes)
        terms = [run.term for run in batch.runs for _ in range(run.count)]
        indexes = range(batch.first_index, batch.last_index + 1)
        return base + list(zip(batch.data, indexes, terms, strict=True))

    def add(self, data: bytes, index: int, term: int) -> None:
        if self._journal.log.term_at(index) != term:
            self._journal.overwrite(EntryBatch(index, (TermRun(term, 1),), [data]), index)

    def deleteEntriesFrom(self, position: int) -> None:
        """Ignored, because the message may be an old one. `add` replaces the entries that differ."""

    def getRaftCommitIndex(self) -> int:
        return self._journal.commit_index

    def getCurrentTerm(self) -> int:
        return self._journal.term

    def getVotedForNodeId(self) -> NodeId | None:
        return self._journal.vote

    def onOneSecondTimer(self) -> None:
        """The library would write its files now."""
