"""The logger for records about one name: that of a singleton, an entity or a registered process."""

from collections.abc import Hashable

from quorate.core import ProcessNode, QuorateError, Subject, SubjectLogger, safe_repr
from quorate.registry.records.troubles import stored_text

LOGGER = "quorate.registry"


def log_about(
    node: ProcessNode, name: object, fence: int | None = None, pid: object = None, *, kind: Hashable = None
) -> SubjectLogger:
    """Its records have these fields. The same warning about many names of one `kind` is summarised."""
    return node.lowlevel.kernel.summaries.about(LOGGER, Subject(node.name, name, fence, pid), kind)


def failure_text(error: object) -> str:
    """Why an object does not start, for its log and its callers. The library's own errors end with the cure, so they get more room."""
    limit = 1000 if isinstance(error, QuorateError) else 200
    return stored_text(error, limit) if isinstance(error, BaseException) else safe_repr(error, limit)
