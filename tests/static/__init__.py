"""Checks that only read the source and the docs. `make lint` runs them."""
