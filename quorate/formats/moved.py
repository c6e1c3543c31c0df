"""The classes in these folders have their former module names on the wire and on disk."""

FOLDERS = {
    "quorate.registry.custody": "quorate.registry.singletons.custody",
    "quorate.registry.entities": "quorate.registry.singletons.entities",
    "quorate.registry.partitions": "quorate.registry.singletons.partitions",
    "quorate.registry.shards": "quorate.registry.singletons.shards",
    "quorate.registry.stories": "quorate.operations.stories",
    "quorate.registry.durable": "quorate.registry.objects.durable",
    "quorate.registry.due": "quorate.registry.state.due",
    "quorate.registry.models": "quorate.registry.state.models",
    "quorate.registry.outbox": "quorate.registry.state.outbox",
    "quorate.registry.states": "quorate.registry.state.stores",
    "quorate.registry.transactions": "quorate.registry.state.transactions",
    "quorate.registry.views": "quorate.registry.state.views",
}
"""Today's name of each folder, by its released name."""

_RELEASED = {today: released for released, today in FOLDERS.items()}


def released_name(module: str) -> str:
    """The name that a module had before its folder moved. Any other name is returned as it is."""
    folder, _, file = str(module).rpartition(".")  # a user's class may have anything as its `__module__`
    return f"{_RELEASED[folder]}.{file}" if folder in _RELEASED else module
