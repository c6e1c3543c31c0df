"""The logger for records about one name: that of a singleton, an entity or a registered process."""

from collections.abc import Hashable

from quorate.core import ProcessNode, Subject, SubjectLogger

LOGGER = "quorate.registry"


def log_about(
    node: ProcessNode, name: object, fence: int | None = None, pid: object = None, *, kind: Hashable = None
) -> SubjectLogger:
    """Its records have these fields. The same warning about many names of one `kind` is summarised."""
    return node.kernel.summaries.about(LOGGER, Subject(node.name, name, fence, pid), kind)
