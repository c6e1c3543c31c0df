"""The states that the store lacks: how they are parked, and how they reach a later owner."""
