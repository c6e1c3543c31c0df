"""The state of a `Durable`. `state.py` is the entrance, and `schema.py` decides which models can be stored."""
