"""The modules that not every node needs, and when each is loaded.

The rest of the library imports such a module inside the function that uses it, and its package exports its names with `lazy from`.
A large import would hold up the event loop. So each group below is loaded as soon as the program shows that it needs it: when it
defines a class, or creates a node. The import in the function then finds its module loaded.

A public signature names such a class as `"quorate.Pool"`, after `import quorate`. Then `typing.get_type_hints` loads it.

No module registers a type of message or error by being imported. So what a node can receive does not depend on what it has loaded.
"""

from importlib import import_module

# For a node with a data directory, or whose store is not in a database.
OWN_STORE = """
    consensus.storage consensus.storage.session_file consensus.engines.raft.store consensus.engines.raft.backup
    consensus.engines.raft.renaming consensus.engines.member.store consensus.engines.memory.store
    configuration.rejoining
"""
# For a program that defines a `Singleton` or a `Durable`.
CLASSES = """
    registry.objects.children registry.routing.once registry.singletons.shards.on_demand registry.singletons.shards.residents
"""
# For a program that defines a `Durable`, or sets `states`. Any other loads it when it first meets stored state.
STORED_STATE = """
    durable.hosting.node_storage state_stores durable.reminders.pages durable.outbox.control durable.stores.key_index
    durable.stores.transfer durable.stores.voters
"""
# For a program that defines a periodic job.
JOBS = "registry.objects.job_runner registry.singletons.shards.job_keeper registry.records.job_statuses"
# For a loop or a job that is a plain `def`.
CHILDREN = "registry.objects.blocking"
# For a node that exports a pool.
POOLS = "pools.handle pools.runner"
# Each is loaded by the call, the setting or the operator's command that needs it.
ON_USE = """
    operations.stories.cells durable.entities.contents durable.entities.mask operations.objects
    configuration.runner consensus.engines.etcd.address consensus.engines.sql.bulk_sqlite core.authentication.pem
    core.processes.tasks.multicall core.processes.tasks.task_stream monitoring.troubles monitoring.vitals operations.footprint
    operations.inspection operations.typed_names registry.names.bulk registry.names.listing registry.namespace
    registry.names.replacements registry.placement.forecast durable.stores.acceptance durable.stores.address watchdog.keeper
    operations.names registry.names.survey registry.names.standbys registry.names.lock registry.names.sentry
    registry.names.nesting
    durable.objects.way_back durable.entities.imports durable.entities.lines
"""

# Those that have names which are loaded at their first use.
PACKAGES = "core", "hashing", "consensus", "consensus.raft", "registry", "durable", "pools"


def load(*groups: str) -> None:
    """Import the modules of these groups."""
    for group in groups:
        for module in group.split():
            import_module(f"quorate.{module}")


def load_all() -> None:
    """For a simulation, whose first run must be like its second."""
    load(OWN_STORE, CLASSES, STORED_STATE, JOBS, CHILDREN, POOLS, ON_USE, "consensus.engines.pysyncobj.core")
    for name in PACKAGES:
        package = import_module(f"quorate.{name}")
        for member in package.__all__:
            getattr(package, member)
