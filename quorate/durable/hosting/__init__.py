"""Joins stored state to the registry: the upper side of the port in `registry/singletons/shards/storage.py`."""
