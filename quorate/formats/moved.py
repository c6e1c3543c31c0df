"""The classes in these folders and modules have their former module names on the wire and on disk."""

FOLDERS = {
    "quorate.registry.custody": "quorate.registry.singletons.custody",
    "quorate.registry.entities": "quorate.durable.entities",
    "quorate.registry.partitions": "quorate.registry.singletons.partitions",
    "quorate.registry.shards": "quorate.registry.singletons.shards",
    "quorate.registry.stories": "quorate.operations.stories",
    "quorate.registry.durable": "quorate.durable.objects",
    "quorate.registry.due": "quorate.durable.reminders",
    "quorate.registry.models": "quorate.durable.models",
    "quorate.registry.outbox": "quorate.durable.outbox",
    "quorate.registry.states": "quorate.durable.stores",
    "quorate.registry.transactions": "quorate.durable.transactions",
    "quorate.registry.views": "quorate.durable.views",
}
"""Today's name of each folder, by its released name."""

_RELEASED = {today: released for released, today in FOLDERS.items()}
_RELEASED_MODULES = {"quorate.registry.groups.members": "quorate.registry.groups.groups"}


def released_name(module: str) -> str:
    """The name that a module had before it moved. Any other name is returned as it is."""
    folder, _, file = str(module).rpartition(".")  # a user's class may have anything as its `__module__`
    return f"{_RELEASED[folder]}.{file}" if folder in _RELEASED else _RELEASED_MODULES.get(module, module)
