"""A processor for structlog that adds the node, the name, the fence and the pid to each event.

    structlog.configure(processors=[add_fields, structlog.processors.JSONRenderer()])

In the `foreign_pre_chain` of a `ProcessorFormatter`, it does the same for the records of `logging`, including Quorate's own.
"""

from collections.abc import MutableMapping
from typing import Any

from quorate.core import LogFilter, log_fields
from quorate.core.runtime.safe_logger import FIELDS

_FILTER = LogFilter()


def add_fields(logger: object, method_name: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Add those of `quorate_node`, `quorate_name`, `quorate_fence` and `quorate_pid` that are known, unless the event has them."""
    record = event.get("_record")
    if record is None:
        return log_fields() | dict(event)
    _FILTER.filter(record)
    return {field: getattr(record, field) for field in FIELDS if hasattr(record, field)} | dict(event)
