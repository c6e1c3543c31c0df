"""The engines that implement the store's port: `raft`, `sql`, `etcd`, `pysyncobj` and `memory`.

`member` follows the voters of `raft` without a log of its own. `client` has the side of a request that engines share.
"""
