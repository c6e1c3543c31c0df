"""The arguments of a node that only calls into the application's cluster. It has neither the application's port nor its directory."""

from .options import NodeOptions, derived


def client_options(given: NodeOptions) -> NodeOptions:
    """`given` are the arguments of the application's node."""
    name, voters, cluster = given.get("name"), given.get("voters", ()), given.get("cluster", ())
    if name is not None:
        if given.get("store") in (None, "raft", "pysyncobj"):
            known = [*cluster, *(() if isinstance(voters, int) else voters)]
            cluster = [*dict.fromkeys([*known, name] if given.get("data_dir") else known)]
        app_and_host, _, port = name.rpartition(":")
        name = app_and_host if port.isdigit() else name
    own: NodeOptions = {"name": name, "cluster": cluster, "weight": 0, "grace_s": 0}
    return derived(given, lambda option: option.client, own)
