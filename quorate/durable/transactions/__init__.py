"""A message of a `Durable` is one transaction: its changes and its effects are committed or dropped together."""
