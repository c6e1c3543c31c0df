"""What the objects of a node still have to do now, in words."""

from collections.abc import Iterator

from quorate.durable.hosting.activation import StoredActivation
from quorate.durable.hosting.node_storage import node_storage
from quorate.durable.hosting.shard_storage import stored_by
from quorate.node import Node
from quorate.registry.records.keys import decode_name
from quorate.registry.singletons.shards.intake import Work, work_of
from quorate.registry.singletons.shards.lifecycle import Stage
from quorate.registry.singletons.shards.shard import Shard


def unfinished(node: Node) -> Iterator[str]:
    """Loops, and reminders and jobs for later, do not count."""
    host = node.singletons.lowlevel.parts.host
    for name in sorted(node.singletons.lowlevel.parts.router.demand.unsent):
        yield f"messages wait for {decode_name(name)}, which does not start. Does the sandbox export its class?"
    for shard in host.shards.values():
        yield from _of_shard(shard)
    has_storage = host.site.storage.made is not None
    for outbox in node_storage(node.singletons).post.failing.values() if has_storage else ():
        for row in (outbox.rows[number] for number in outbox.failed):
            if not row.refused:
                yield f"the message {row.method} in an outbox has failed {row.attempts} times: {row.error_type}: {row.error}"


def _of_shard(shard: Shard) -> Iterator[str]:
    for key in shard.waiting:
        yield f"{shard.describe(key)} has not started"
    for one in shard.active.values():
        if one.stage is Stage.STARTING or work_of(one) is not Work.NONE:
            yield f"{one} is still at work"
        if isinstance(one, StoredActivation) and one.is_sending:
            yield f"{one} is still sending its outbox"
    for reminder in () if (storage := stored_by(shard)) is None else storage.owed_reminders():
        why = f"has failed {reminder.tries} times: {reminder.error}" if reminder.tries else "is due"
        yield f"the reminder {reminder.title!r} of {shard.describe(reminder.key)} {why}"
