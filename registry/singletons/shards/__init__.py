"""Shards, which are placed, owned and moved, and the activations that run in them."""
