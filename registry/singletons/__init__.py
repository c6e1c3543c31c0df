"""Which node owns a shard, and how it moves; the public `Singletons`."""
