"""The node's side of `quorate jobs`."""

from collections.abc import Callable
from dataclasses import fields
from datetime import datetime
from typing import TYPE_CHECKING, Any

from quorate.core import ProcessNode
from quorate.registry import Jobs, SingletonError

if TYPE_CHECKING:
    from quorate.registry import JobStatus


def add_job_operations(node: ProcessNode, jobs: Callable[[], Jobs]) -> None:
    """Add "jobs" and "change_job" to a node, whose `Jobs` exist once it is open."""

    async def page(args: Any) -> object:
        prefix, after = args
        found, after = await jobs().page(str(prefix), after)
        return {"jobs": [plain_job(one) for one in found], "after": after}

    async def change(args: Any) -> object:
        action, singleton, job = args
        own = jobs()
        actions = {"run": own.run_now, "pause": own.pause, "resume": own.resume, "reset": own.reset}
        if action not in actions:
            raise SingletonError(f"a job cannot {action!r:.100}; use {', '.join(actions)}")
        from .typed_names import name_meant

        return [plain_job(one) for one in await actions[action](await name_meant(singleton, own.has), job)]

    node.lowlevel.admin.add("jobs", page)
    node.lowlevel.admin.add("change_job", change)


def plain_job(status: "JobStatus") -> dict[str, object]:
    """A status as plain values, with its times in ISO 8601."""
    from quorate.registry.records.literals import text_of_name

    values = {one.name: getattr(status, one.name) for one in fields(status)}
    name = status.singleton if isinstance(status.singleton, str) else repr(status.singleton)
    times = {key: value.isoformat() for key, value in values.items() if isinstance(value, datetime)}
    names = {"singleton": name, "listed": text_of_name(status.singleton)}
    return {**values, **times, **names, "failed": status.failed, "late": status.late}
